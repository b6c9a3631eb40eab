"""The diagnosis of an ordinary study, whose trials were not designed for one.

Unlike a benchmark's, they may have tiny gradients, several models or a slowdown in
every run. Measurements that the study's own settings could explain are ignored.
"""

from collections import Counter
from collections.abc import Hashable, Sequence
from dataclasses import replace

import numpy as np

from dsgd_bench.analysis import unlike_jobs
from dsgd_bench.analysis.diagnosis import evidence, rings
from dsgd_bench.analysis.diagnosis.detection import diagnose, group_by_size
from dsgd_bench.analysis.diagnosis.evidence import Values
from dsgd_bench.analysis.diagnosis.findings import Diagnosis, Fault, Finding
from dsgd_bench.analysis.diagnosis.slow_ranks import (
    SHARED_CORE_FACTOR,
    SLOW_RANK_FACTOR,
)
from dsgd_bench.analysis.job_size import JobSize
from dsgd_bench.analysis.metrics.link_load import measure_host_links, select_largest
from dsgd_bench.analysis.metrics.run_record import RunMetrics, TimingMetrics, start_time
from dsgd_bench.fabric.ring_orders import choose_message_bytes
from dsgd_bench.host.links import HostLinks
from dsgd_bench.spec.benchmark import RATES_KEY

MIN_GRADIENT_SECONDS = 2e-3
"""If all gradients are shorter, their times depend mostly on caches and the GIL."""

MIN_DECLARED_FRACTION = 0.5
"""Rate, relative to the declared one, below which a link is a finding."""


def diagnose_study(runs: Sequence[RunMetrics]) -> dict[JobSize, Diagnosis]:
    """Return the diagnosis of each job size on MPI; nothing if none has a finding."""
    diagnoses = {size: _diagnose_size(own) for size, own in group_by_size(runs).items()}
    return diagnoses if any(x.findings for x in diagnoses.values()) else {}


def _diagnose_size(runs: Sequence[RunMetrics]) -> Diagnosis:
    timed = list(filter(_reveals_slow_ranks, runs))
    # A rank that keeps its emulated time may only seem to have recovered.
    timed = [run for run in timed if not _is_emulated(run)] or timed
    exact = list(filter(_has_exact_times, timed))
    rank_factor = SLOW_RANK_FACTOR if exact else SHARED_CORE_FACTOR
    times = {run.trial.id: _correct_times(run) for run in exact or timed}

    kinds = Counter(_identify_ring(run) for run in runs if rings.read_rates(run))
    usual_ring = max(kinds, key=kinds.__getitem__, default=None)
    message_bytes = 0
    screened = []
    for run in runs:
        provenance = dict(run.provenance)
        if _identify_ring(run) == usual_ring:
            message_bytes = choose_message_bytes(run.traffic.model_bytes)
        else:
            provenance.pop(RATES_KEY, None)
        own = times.get(run.trial.id) or replace(run.times, sample_seconds=())
        screened.append(replace(run, provenance=provenance, times=own))
    diagnosis = diagnose(screened, rank_factor)

    findings = [
        finding
        for finding in diagnosis.findings
        if finding.fault is not Fault.SLOW_LINK or _delays(finding, message_bytes, runs)
    ]
    return replace(diagnosis, findings=(*findings, *check_declared_rates(runs)))


def check_declared_rates(runs: Sequence[RunMetrics]) -> list[Finding]:
    """Return a finding if links deliver under half of the machine file's rates."""
    latest = max(select_largest(runs), key=start_time)
    if not (declared := HostLinks.of(latest.provenance)):
        return []
    ring = measure_host_links(runs)
    factors = {x: min(map(declared.rate_of, x)) / rate for x, rate in ring.items()}
    slow = tuple(link for link in ring if factors[link] * MIN_DECLARED_FRACTION > 1)
    if not slow:
        return []
    worst = max(slow, key=factors.__getitem__)
    finding = Finding(
        Fault.BELOW_DECLARED, (), (), factors[worst], measured=ring[worst], links=slow
    )
    message_bytes = choose_message_bytes(latest.traffic.model_bytes)
    return [finding] if _delays(finding, message_bytes, runs) else []


def _delays(finding: Finding, message_bytes: int, runs: Sequence[RunMetrics]) -> bool:
    """Return whether a slow link has delayed the ring by more than its noise.

    The ranks of a ring do not start at once, which distorts short transfers.
    """
    min_delay = unlike_jobs.MIN_DELAY_SECONDS
    if any(map(evidence.is_contended, runs)):
        min_delay = unlike_jobs.CONTENDED_DELAY_SECONDS
    host_bits = 8 * message_bytes * max(Counter(rings.read_hosts(runs[0])).values())
    return host_bits / finding.measured * (1 - 1 / finding.factor) >= min_delay


def _identify_ring(run: RunMetrics) -> Hashable:
    """Return a key for the runs whose link rates are comparable."""
    message_bytes = choose_message_bytes(run.traffic.model_bytes)
    return message_bytes, unlike_jobs.select_mpi_settings(run)


def _reveals_slow_ranks(run: RunMetrics) -> bool:
    """Return whether healthy ranks would have had equal times per sample in a run."""
    trial = run.trial
    if trial.factors.get("compute.mode") == "resampled":  # each rank has its own times
        return False
    if trial.facts and trial.facts.balances:  # a small batch is slower per sample
        return False
    if any(gpu.ranks > 1 for gpu in run.origin.gpus):
        return False
    if not evidence.has_sample_times(run):
        return False
    return bool(_list_gradient_seconds(run).max() >= MIN_GRADIENT_SECONDS)


def _has_exact_times(run: RunMetrics) -> bool:
    """Return whether a run's gradients were long, and none followed a sleep."""
    is_long = _list_gradient_seconds(run).min() >= unlike_jobs.SHORT_GRADIENT_SECONDS
    return bool(is_long) and not (_is_emulated(run) or any(run.times.injected_seconds))


def _is_emulated(run: RunMetrics) -> bool:
    return run.trial.factors.get("compute.mode") == "emulated"


def _list_gradient_seconds(run: RunMetrics) -> Values:
    """Return the usual time of a gradient on each rank that computes."""
    seconds = np.array(run.times.sample_quartiles or run.times.sample_seconds)
    is_timed = np.array(run.times.sample_seconds) > 0
    return np.asarray(seconds[is_timed] * run.trial.factors["problem.batch"])


def _correct_times(run: RunMetrics) -> TimingMetrics:
    """Return a run's times without the effects of emulation and of shared cores."""
    times, settings = run.times, run.trial.factors
    means, quartiles = np.array(times.sample_seconds), np.array(times.sample_quartiles)
    if _is_emulated(run):  # communication may be deducted from a sleep
        emulated = settings["compute.seconds"] / settings["problem.batch"]
        means = np.maximum(means, emulated * (means > 0))
        quartiles = np.maximum(quartiles, emulated * (quartiles > 0))
    if evidence.is_contended(run) and quartiles.any():
        # Every step of a long gradient waits for a core, so the quartile does too.
        computing = means - np.array(times.core_waits or means)
        fastest = quartiles[quartiles > 0].min()
        quartiles = np.minimum(quartiles, np.maximum(computing, fastest))
    return replace(
        times,
        sample_seconds=tuple(means.tolist()),
        sample_quartiles=tuple(quartiles.tolist()),
    )

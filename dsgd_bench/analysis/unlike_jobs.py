"""Detection of unlike hardware among the jobs that ran the trials of one comparison.

A requeued job, the elements of an array and a later command may each get other nodes.
Jobs are compared by their measured gradient times and link rates, so equal nodes under
other names are alike. The diagnosis compares the hosts within one job.
"""

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from functools import cached_property, partial
from operator import attrgetter
from statistics import median
from typing import NamedTuple

import numpy as np

from dsgd_bench.analysis.diagnosis import evidence, rings
from dsgd_bench.analysis.diagnosis.evidence import Values
from dsgd_bench.analysis.diagnosis.slow_ranks import (
    SCATTER_FACTOR,
    SHARED_CORE_FACTOR,
    SLOW_RANK_FACTOR,
    STANDARD_ERRORS,
)
from dsgd_bench.analysis.labels import ENV_PREFIX
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.batch import job_env
from dsgd_bench.fabric.ring_orders import choose_message_bytes

UNLIKE_JOBS = "the trials ran in jobs on unlike hardware"

GRADIENT, MESSAGE = "gradient", "message"

SHORT_GRADIENT_SECONDS = 5e-3
"""An algorithm's use of the GIL and caches changes the time of shorter gradients."""

TINY_GRADIENT_SECONDS, TINY_GRADIENT_FACTOR = 1e-3, 2.0
"""Gradients that are shorter still must differ by this factor."""

GIL_SECONDS = 5e-3
"""Time for which a thread may hold up a gradient: Python's default switch interval."""

MIN_DELAY_SECONDS, CONTENDED_DELAY_SECONDS = 0.5e-3, 20e-3
"""Least extra time of a message on a slower link, on dedicated and contended cores."""

JOB_VARIABLES = (*job_env.variable_names("job"), *job_env.variable_names("restarts"))


class SlowerJob(NamedTuple):
    """A job whose `hosts` took `factor` times as long per `GRADIENT` or `MESSAGE`."""

    runs: Sequence[RunMetrics]
    hosts: tuple[str, ...]
    faster_hosts: tuple[str, ...]
    operation: str
    factor: float


def find_slower_jobs(runs: Iterable[RunMetrics]) -> list[SlowerJob]:
    """Return the jobs that were slower than another, given runs of one workload."""
    jobs = _split_jobs(runs)
    references = _choose_references(jobs)
    slower = []
    for job in jobs:
        for compare in _compare_gradients, _compare_links:
            results = [compare(job, other) for other in references if other is not job]
            if differences := list(filter(None, results)):
                slower.append(max(differences, key=lambda found: found.factor))
    return slower


def find_uncompared_hosts(runs: Iterable[RunMetrics]) -> set[str]:
    """Return the hosts that no common batch size links to those of the first job.

    A gradient's time has an unknown fixed part, so another batch can hide slower hosts.
    """
    jobs = [job for job in _split_jobs(runs) if job.timed]
    if all(job.keeps_emulated_time for job in jobs):
        return set()
    hosts, batches = set(jobs[0].names), set(jobs[0].batches)
    while linked := {x for x in jobs if x.batches & batches or hosts >= set(x.names)}:
        hosts.update(*(job.names for job in linked))
        batches.update(*(job.batches for job in linked))
        jobs = [job for job in jobs if job not in linked]
    return {host for job in jobs for host in job.names} - hosts


def has_speeds(run: RunMetrics) -> bool:
    """Return whether a run has recorded all that `find_slower_jobs` compares."""
    has_links = run.trial.nodes <= 1 or bool(rings.read_rates(run))
    return has_links and evidence.has_sample_times(run)


def _split_jobs(runs: Iterable[RunMetrics]) -> list["_Job"]:
    """Return the jobs of the measured runs, if there are several."""
    by_job = defaultdict(list)
    for run in {run.trial.id: run for run in runs}.values():
        if run.fabric != "virtual" and run.times.per_epoch:
            by_job[_identify_job(run)].append(run)
    return [_Job(own) for own in by_job.values()] if len(by_job) > 1 else []


def _identify_job(run: RunMetrics) -> Hashable:
    variables = run.provenance.get("environment")
    variables = variables if isinstance(variables, Mapping) else {}
    names = [str(variables[name]) for name in JOB_VARIABLES if name in variables]
    if run.interruptions:  # it has run in several jobs
        names += ["resumed", run.trial.id]
    elif run.progress and not run.trial.cell.role:
        # The trials of one command share the preflight of the first. Each run of a race
        # has its own, and is repeated if it is slow on the same hosts.
        names.append(str(run.progress.get("trial") or run.trial.id))
    return rings.read_hosts(run), select_mpi_settings(run), *names


def select_mpi_settings(run: RunMetrics) -> Hashable:
    """Return the swept variables, which may choose another network on purpose."""
    settings = run.trial.factors.items()
    return frozenset(item for item in settings if item[0].startswith(ENV_PREFIX))


class _Job:
    """The runs of one job at one size."""

    def __init__(self, runs: Sequence[RunMetrics]) -> None:
        trial = runs[0].trial
        self.runs, self.hosts = runs, rings.read_hosts(runs[0])
        self.names = tuple(dict.fromkeys(self.hosts))
        self.size = len(self.names), trial.ranks
        self.ranks_per_node = trial.ranks / len(self.names)
        self.timed = list(filter(evidence.has_sample_times, runs))
        self.algorithms = {run.trial.algorithm for run in self.timed}
        self.batches = set(map(_read_batch, self.timed))
        self.is_contended = any(map(evidence.is_contended, runs))
        self.shares_cores = evidence.computes_on_shared_cores(runs[0])
        self.mpi_settings = select_mpi_settings(runs[0])

    @cached_property
    def series(self) -> list[rings.Ring]:
        """The bit/s of the slowest rank on each link, in each run that measured it."""
        measured = map(rings.read_rates, self.runs)
        found = [rings.find_slowest_rates(rates, self.hosts) for rates in measured]
        return list(filter(None, found))

    @cached_property
    def ring_rate(self) -> float:
        """The usual bit/s on the slowest link; 0 if it is unknown."""
        return median([min(ring.values()) for ring in self.series] or [0.0])

    @cached_property
    def times(self) -> "_GradientTimes":
        """The undisturbed gradient times of all `timed` runs."""
        return _time_gradients(self.timed, _read_quartiles)

    @property
    def keeps_emulated_time(self) -> bool:
        """Whether a setting decides the time of the gradients, and not the hosts."""
        seconds = max(x.trial.factors.get("compute.seconds", 0.0) for x in self.timed)
        return bool(self.times.per_batch.max() <= SLOW_RANK_FACTOR * seconds)


class _GradientTimes(NamedTuple):
    """The seconds of the `ranks` that compute, and their usual relative error."""

    ranks: list[int]
    per_sample: Values
    per_batch: Values
    error: float


def _choose_references(jobs: Sequence[_Job]) -> list[_Job]:
    """Return the fastest jobs of each size; an array has too many to try all pairs."""
    by_size = defaultdict(list)
    for job in jobs:
        by_size[job.size, job.mpi_settings].append(job)
    fastest = []
    for peers in by_size.values():
        fastest.append(max(peers, key=lambda job: job.ring_rate))
        if timed := [job for job in peers if job.timed]:
            fastest += [
                min(timed, key=lambda job: job.times.per_sample.mean()),
                min(timed, key=lambda job: job.times.per_batch.mean()),
                min(timed, key=lambda job: max(job.timed[0].times.sample_seconds)),
            ]
    return list(dict.fromkeys(fastest))


def _compare_gradients(job: _Job, other: _Job) -> SlowerJob | None:
    """Compare the healthy ranks, the mean and the slowest rank of two jobs."""
    if not (job.timed and other.timed) or job.ranks_per_node != other.ranks_per_node:
        return None
    is_short = other.times.per_batch.mean() < SHORT_GRADIENT_SECONDS
    is_contended = job.is_contended or other.is_contended
    shares_cores = job.shares_cores or other.shares_cores
    has_same_hosts = job.hosts == other.hosts
    if has_same_hosts and (is_short or shares_cores):
        return None  # the algorithms are the likelier cause
    if shares_cores and job.size != other.size:
        return None

    runs, other_runs = _select_alike(job.timed, other.timed)
    limits = np.array([SCATTER_FACTOR, SCATTER_FACTOR, SLOW_RANK_FACTOR])
    if other.times.per_batch.mean() < TINY_GRADIENT_SECONDS:
        limits[:] = TINY_GRADIENT_FACTOR
    elif is_short or shares_cores or has_same_hosts:
        limits[:] = SHARED_CORE_FACTOR
    means = _time_gradients(other_runs, _read_means)
    if not (is_short or is_contended):
        own = _time_gradients(runs, _read_means)
        return _compare_times(job, other, own, means, limits)

    own, quartiles = (_time_gradients(x, _read_quartiles) for x in (runs, other_runs))
    if slower := _compare_times(job, other, own, quartiles, limits):
        return slower
    # Quartiles hide stalls. The other job keeps its waits, which are upper bounds.
    may_be_threads = is_short and job.algorithms.isdisjoint(other.algorithms)
    gil_seconds = GIL_SECONDS if may_be_threads else 0.0
    own = _time_gradients(runs, partial(_deduct_waits, gil_seconds=gil_seconds))
    return _compare_times(job, other, own, means, np.maximum(limits, SLOW_RANK_FACTOR))


def _select_alike(
    runs: Sequence[RunMetrics], others: Sequence[RunMetrics]
) -> tuple[Sequence[RunMetrics], Sequence[RunMetrics]]:
    """Return the runs with common batches and algorithms, as far as there are any.

    The algorithm matters because overlapped communication slows a gradient.
    """
    for key in _read_batch, attrgetter("trial.algorithm"):
        if common := set(map(key, runs)) & set(map(key, others)):
            runs = [run for run in runs if key(run) in common]
            others = [run for run in others if key(run) in common]
    return runs, others


def _compare_times(
    job: _Job,
    other: _Job,
    own: _GradientTimes,
    reference: _GradientTimes,
    limits: Values,
) -> SlowerJob | None:
    # A larger batch takes longer, and a smaller one takes longer per sample.
    ratios = np.minimum(
        _summarize(own.per_sample, own.error)
        / _summarize(reference.per_sample, reference.error),
        _summarize(own.per_batch, own.error)
        / _summarize(reference.per_batch, reference.error),
    )
    noise = STANDARD_ERRORS * np.hypot(own.error, reference.error)
    is_slower = np.log(ratios) > np.maximum(np.log(limits), noise)
    has_same_hosts = job.hosts == other.hosts
    is_diagnosed = has_same_hosts and "benchmark.size" in job.runs[0].trial.factors
    if is_diagnosed or job.size != other.size:  # a slow rank is then part of the result
        is_slower[1:] = False
    if not is_slower.any():
        return None

    usual = float(np.median(reference.per_sample))
    threshold = min(limits[0] * usual, own.per_sample.max())
    slow = [own.ranks[index] for index in np.flatnonzero(own.per_sample >= threshold)]
    hosts = tuple(dict.fromkeys(job.hosts[rank] for rank in slow))
    factor = float(ratios[is_slower].max())
    return SlowerJob(job.runs, hosts, other.names, GRADIENT, factor)


def _summarize(seconds: Values, error: float) -> Values:
    tolerance = max(SLOW_RANK_FACTOR, 1 + STANDARD_ERRORS * error)
    healthy = evidence.find_healthy_time(seconds, tolerance)
    return np.array([healthy, seconds.mean(), seconds.max()])


def _read_batch(run: RunMetrics) -> int:
    return int(run.trial.factors["problem.batch"])


def _read_means(run: RunMetrics) -> Values:
    return np.array(run.times.sample_seconds)


def _read_quartiles(run: RunMetrics) -> Values:
    return np.array(run.times.sample_quartiles or run.times.sample_seconds)


def _deduct_waits(run: RunMetrics, gil_seconds: float) -> Values:
    """Return the seconds per sample that no wait for a core or the GIL can explain."""
    quartiles, core_waits = _read_quartiles(run), run.times.core_waits
    if evidence.is_contended(run) and not core_waits:
        return quartiles
    waits = np.array(core_waits or 0.0) + gil_seconds / _read_batch(run)
    unexplained: Values = np.maximum(quartiles, _read_means(run) - waits)
    return unexplained


def _time_gradients(
    runs: Sequence[RunMetrics], read_seconds: Callable[[RunMetrics], Values]
) -> _GradientTimes:
    """Return each rank's median times over some runs of one job."""
    per_sample, per_batch = defaultdict(list), defaultdict(list)
    errors: list[float] = []
    for run in runs:
        times, settings = run.times, run.trial.factors
        seconds = read_seconds(run)
        # Communication may be deducted from an emulated time.
        emulated = settings.get("compute.seconds", 0.0) / settings["problem.batch"]
        for rank, batch in _estimate_batches(run).items():
            sample_seconds = max(seconds[rank] or times.sample_seconds[rank], emulated)
            per_sample[rank].append(sample_seconds)
            per_batch[rank].append(sample_seconds * batch)
            errors += times.sample_errors[rank : rank + 1]
    seeds = {run.trial.seed for run in runs}
    return _GradientTimes(
        list(per_sample),
        np.array(list(map(median, per_sample.values()))),
        np.array(list(map(median, per_batch.values()))),
        median(errors or [0.0]) / len(seeds) ** 0.5,
    )


def _estimate_batches(run: RunMetrics) -> dict[int, float]:
    """Return the micro-batch of each rank, except servers and relieved stragglers."""
    trial, times = run.trial, run.times
    batch = trial.factors["problem.batch"]
    ranks = [rank for rank, seconds in enumerate(times.sample_seconds) if seconds > 0]
    if not (trial.facts and trial.facts.balances):
        return dict.fromkeys(ranks, batch)
    delays = times.injected_seconds or (0.0,) * trial.ranks
    speeds = {rank: 1 / (times.sample_seconds[rank] + delays[rank]) for rank in ranks}
    step_seconds = batch * len(ranks) / sum(speeds.values())
    undelayed = [rank for rank in ranks if not delays[rank]]
    return {rank: step_seconds * speeds[rank] for rank in undelayed or ranks}


def _compare_links(job: _Job, other: _Job) -> SlowerJob | None:
    """Compare a job's links at their best with the other's usual slowest link."""
    is_comparable = (job.size, job.mpi_settings) == (other.size, other.mpi_settings)
    if not (is_comparable and job.series and other.series):
        return None
    best = {link: max(x.get(link, 0.0) for x in job.series) for link in job.series[0]}
    bits = 8 * choose_message_bytes(job.runs[0].traffic.model_bytes)
    is_contended = job.is_contended or other.is_contended
    min_delay = CONTENDED_DELAY_SECONDS if is_contended else MIN_DELAY_SECONDS
    usual_seconds = bits / other.ring_rate
    limit = max(usual_seconds / rings.SLOW_FRACTION, usual_seconds + min_delay)
    slow = [link for link, rate in best.items() if bits / rate > limit]
    if not slow:
        return None
    senders, receivers = map(set, zip(*slow, strict=True))
    blamed = senders & receivers or senders | receivers
    hosts = tuple(host for host in job.names if host in blamed)
    factor = other.ring_rate / min(best.values())
    return SlowerJob(job.runs, hosts, other.names, MESSAGE, factor)

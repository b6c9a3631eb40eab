"""Detection of runs whose gradients took longer than in other runs of their form.

A lower clock rate, or competition for memory or a GPU, slows a run although no rank
waits for a core. Runs of one form differ only in seed, learning rate and length, so
their gradients should take equally long on the same hosts. `unlike_jobs` compares
different hosts, and a benchmark has its own diagnosis.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Sequence
from dataclasses import replace
from statistics import fmean, median

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.diagnosis.rings import read_hosts
from dsgd_bench.analysis.metrics.disturbance import SLOW_GRADIENTS, Disturbance
from dsgd_bench.analysis.metrics.run_record import RunMetrics

SLOW_FACTOR, STANDARD_ERRORS = 1.3, 2
"""A slow run exceeds the others' median by this factor, and by so many standard errors
of its own mean, which a single stall cannot do."""

MAX_LOST_FRACTION = 0.999
"""A limit for the times of damaged traces."""

TRAINING_KEYS = ("optimizer.", labels.BUDGET_PREFIX, "measure.", labels.CONDITION_KEY)
"""Prefixes of the settings that do not change the time of a gradient."""


def identify_form(run: RunMetrics) -> Hashable:
    """Return the key of the runs with equal gradient times; None if there is none.

    Shared cores, or batches that follow a straggler, make the times depend on the seed.
    """
    trial, settings = run.trial, run.trial.factors
    is_measured = run.fabric == "mpi" and settings.get("compute.mode") == "measured"
    if not (is_measured and any(run.times.sample_seconds)) or run.status == "diverged":
        return None
    is_balanced = trial.facts and trial.facts.balances and trial.slow
    if is_balanced or run.origin.oversubscribed or "benchmark.size" in settings:
        return None
    kept = (item for item in settings.items() if not item[0].startswith(TRAINING_KEYS))
    return read_hosts(run), frozenset(kept)


def measure_slowness(
    run: RunMetrics, peers: Iterable[RunMetrics]
) -> Disturbance | None:
    """Return the time that a run has lost, given runs of its form; None if little."""
    others = [_mean_seconds(peer) for peer in peers if peer.trial.id != run.trial.id]
    if not others:
        return None
    factor = _mean_seconds(run) / median(others)
    error = median([*filter(None, run.times.sample_errors)] or [0.0])
    if factor * (1 - STANDARD_ERRORS * error) < SLOW_FACTOR:
        return None
    lost = min(1 - 1 / factor, MAX_LOST_FRACTION)
    return Disturbance(lost, lost, SLOW_GRADIENTS)


def mark_slow_runs(runs: Sequence[RunMetrics]) -> list[RunMetrics]:
    """Return a folder's runs, in which the slow ones have a disturbance."""
    keys = list(map(identify_form, runs))
    forms = defaultdict(list)
    for key, run in zip(keys, runs, strict=True):
        forms[key].append(run)
    marked = list(runs)
    for index, (key, run) in enumerate(zip(keys, runs, strict=True)):
        is_open = key is not None and not run.times.disturbance
        if is_open and (found := measure_slowness(run, forms[key])):
            marked[index] = replace(run, times=replace(run.times, disturbance=found))
    return marked


def _mean_seconds(run: RunMetrics) -> float:
    """Return the workers' seconds per sample, without injected delays."""
    return fmean(filter(None, run.times.sample_seconds))

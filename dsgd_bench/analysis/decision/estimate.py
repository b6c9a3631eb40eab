"""The speedup over the best all-reduce, with samples averaged over simulated seeds.

One run measures the time per sample well, but its samples to the target vary by seed.
A row's time on each simulated seed is therefore its measured time per sample, times
that seed's samples. The estimate is withheld if the simulation is unlike the run.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import exp, hypot, inf, log, sqrt
from statistics import NormalDist, fmean, stdev
from typing import NamedTuple

from dsgd_bench.analysis.aggregation import censored_time_to_target
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.metrics.run_record import RunMetrics, per_epoch
from dsgd_bench.analysis.stats.alpha_spending import ALPHA
from dsgd_bench.analysis.ties import is_due_to_shared_cores
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.spec.tuning import TOLERANCE
from dsgd_bench.trace.seed_record import SeedRecord

MAX_RATIO_TO_ALL_REDUCE, MAX_RATIO_TO_FASTEST = 1.15, 1.25
"""A row is simulated if its measured time is within both of these factors."""

MAX_MISMATCH = 0.15
"""Largest relative difference of the simulated staleness or bytes from the measured."""

MAX_DEVIATIONS, MIN_DEVIATION = 3.0, 0.02
"""A run's log samples must be this many standard deviations from the seeds' at most,
with a deviation of at least the second value."""

MAX_MISSED_FRACTION = 0.25
"""Fraction of missed seeds above which the budget hides a row's samples."""

MACHINE_ERROR = 0.025
"""Relative standard deviation of the time per sample between equal trials on MPI."""

INTERVAL_ERRORS = 2.0
"""Half the width of the 95 % interval, in standard errors."""


@dataclass(frozen=True)
class SpeedupEstimate:
    """The speedup of the best other row over the best all-reduce, in one condition.

    Attributes
    ----------
    leader, baseline : ConfigSummary
        The other row and the form of all-reduce with the least mean time.
    speedup : float
        Geometric mean over the seeds; below 1 if all-reduce is faster.
    interval : (float, float)
        Its 95 % confidence interval.
    is_significant : bool
        Whether `leader` is significantly faster, given that it was chosen as the best.
    throughput_ratio : float
        The measured factor of the speedup, which is then divided by `sample_ratio`.
    seeds : int
        Number of simulated seeds.
    """

    leader: ConfigSummary
    baseline: ConfigSummary
    speedup: float
    interval: tuple[float, float]
    is_significant: bool
    throughput_ratio: float
    seeds: int

    @property
    def sample_ratio(self) -> float:
        """The leader's mean samples to the target, relative to the baseline's."""
        return self.throughput_ratio / self.speedup

    @property
    def is_clear(self) -> bool:
        """Whether the speedup is significant, and more than tuning could change."""
        return self.is_significant and self.speedup >= 1 + TOLERANCE


class WithheldEstimate(NamedTuple):
    """The `reason` for having no estimate, which can follow "because"."""

    reason: str
    is_deferred: bool = False


class _RowTimes(NamedTuple):
    """A row's log time on each seed, and the standard error that they all share."""

    config: ConfigSummary
    record: SeedRecord
    logs: list[float]
    error: float


def list_candidates(configs: Sequence[ConfigSummary]) -> list[ConfigSummary]:
    """Return all forms of all-reduce and the rows that could beat or tie them, if any.

    `configs` are those of one condition of a sweep; other studies have no candidates.
    """
    timed = [
        config
        for config in configs
        if config.can_win and config.has_result and config.group.median(per_epoch)
    ]
    forms = [config for config in timed if config.trial.is_all_reduce]
    baseline_seconds = min(map(median_seconds, forms), default=inf)
    if not 0.0 < baseline_seconds < inf:
        return []
    if not (forms[0].trial.target and forms[0].trial.factors.get("protocol")):
        return []
    limit = min(
        MAX_RATIO_TO_ALL_REDUCE * baseline_seconds,
        MAX_RATIO_TO_FASTEST * min(map(median_seconds, timed)),
    )
    rivals = [
        config
        for config in timed
        if not config.trial.is_all_reduce and 0.0 < median_seconds(config) <= limit
    ]
    return [*forms, *rivals] if rivals else []


def find_record(config: ConfigSummary) -> SeedRecord | None:
    """Return the simulated seeds of a configuration, which any of its runs may hold."""
    records = [run.seed_record for run in config.group.rows if run.seed_record]
    return max(records, key=lambda record: len(record.epochs), default=None)


def estimate_speedup(
    configs: Sequence[ConfigSummary],
) -> SpeedupEstimate | WithheldEstimate | None:
    """Return the estimate of one condition; None if its seeds were not simulated."""
    candidates = list_candidates(configs)
    records = [record for config in candidates if (record := find_record(config))]
    for record in records:
        if not record.epochs:
            return WithheldEstimate(record.obstacle, record.is_deferred)
    seeds = min((len(record.epochs) for record in records), default=0)
    if len(records) < len(candidates) or seeds < 2:
        return None

    rows = [_time_seeds(*pair, seeds) for pair in zip(candidates, records, strict=True)]
    forms = [row for row in rows if row.config.trial.is_all_reduce]
    rivals = [row for row in rows if not row.config.trial.is_all_reduce]
    pair = []
    for group in (rivals, forms):
        best = min(group, key=lambda row: fmean(row.logs))
        pair.append(best)
        for row in group:  # a row that ran faster may have lost only in the simulator
            has_run_faster = median_seconds(row.config) < median_seconds(best.config)
            if (row is best or has_run_faster) and (reason := _find_mismatch(row)):
                return WithheldEstimate(reason)
    others = sum(x.can_win and not x.trial.is_all_reduce for x in configs)
    return _compare_rows(pair[0], pair[1], others)


def _time_seeds(config: ConfigSummary, record: SeedRecord, seeds: int) -> _RowTimes:
    group = config.group
    epoch_seconds = group.values(per_epoch)
    seconds = exp(fmean(map(log, epoch_seconds)))
    averaging = group.mean(_measure_averaging) or 0.0
    logs = [log(seconds * epochs + averaging) for epochs in record.epochs[:seeds]]
    machine_error = MACHINE_ERROR if group.first.fabric == "mpi" else 0.0
    error = hypot(record.throughput_error, machine_error) / sqrt(len(epoch_seconds))
    return _RowTimes(config, record, logs, error)


def _measure_averaging(run: RunMetrics) -> float | None:
    """Return the seconds from the average model's crossing until a rank's."""
    seconds, free_average = run.target.seconds, run.target.free_average
    return max(0.0, seconds - free_average) if seconds and free_average else None


def _find_mismatch(row: _RowTimes) -> str:
    """Return how a row's simulation differs from its runs, or ``""`` if they agree."""
    name, group, record = row.config.name, row.config.group, row.record
    if record.missed > MAX_MISSED_FRACTION * len(record.epochs):
        return (
            f"{name} misses the target on {record.missed} of {len(record.epochs)}"
            " simulated seeds"
        )
    staleness = group.mean(lambda run: run.staleness.mean)
    if _differs(staleness, record.staleness):
        return (
            f"{name} has a staleness of {staleness:.1f}, but of {record.staleness:.1f}"
            " in the simulator"
        )
    bytes_out = group.mean(lambda run: run.traffic.bytes_out)
    if _differs(bytes_out, record.bytes_out):
        return (
            f"{name} sends {bytes_out:,.0f} bytes per gradient, but"
            f" {record.bytes_out:,.0f} in the simulator"
        )
    measured = [log(epochs) for epochs in group.values(_count_epochs) if epochs > 0]
    simulated = [log(epochs) for epochs in record.epochs]
    deviation = max(stdev(simulated), MIN_DEVIATION)
    error = deviation * sqrt(1 / max(len(measured), 1) + 1 / len(simulated))
    difference = fmean(measured or simulated) - fmean(simulated)
    if abs(difference) > MAX_DEVIATIONS * error:
        return (
            f"{name} needed {exp(difference):.2f} times the samples of its simulated"
            " seeds"
        )
    return ""


def _differs(measured: float | None, simulated: float | None) -> bool:
    if measured is None or simulated is None:
        return False
    return abs(simulated - measured) > MAX_MISMATCH * max(measured, 1.0)


def _count_epochs(run: RunMetrics) -> float | None:
    """Return the epochs to the target; a miss counts up to the end of its budget."""
    time = censored_time_to_target(run)
    if time is None or time.done or not run.times.per_epoch:
        return run.target.epochs
    return time.seconds / run.times.per_epoch


def _compare_rows(
    leader: _RowTimes, baseline: _RowTimes, others: int
) -> SpeedupEstimate:
    """Return the speedup of a leader that is the best of a number of `others`."""
    gains = [slow - fast for slow, fast in zip(baseline.logs, leader.logs, strict=True)]
    seeds, gain = len(gains), fmean(gains)
    error = hypot(stdev(gains) / sqrt(seeds), leader.error, baseline.error)
    margin = INTERVAL_ERRORS * error
    required = max(margin, NormalDist().inv_cdf(1 - ALPHA / others) * error)
    is_significant = gain > required and not is_due_to_shared_cores(
        leader.config, baseline.config, exp(gain)
    )
    own, other = (fmean(map(log, x.record.epochs[:seeds])) for x in (leader, baseline))
    return SpeedupEstimate(
        leader.config,
        baseline.config,
        speedup=exp(gain),
        interval=(exp(gain - margin), exp(gain + margin)),
        is_significant=is_significant,
        throughput_ratio=exp(gain + own - other),
        seeds=seeds,
    )


def describe_estimate(
    result: SpeedupEstimate | WithheldEstimate | None,
) -> dict[str, object]:
    """Return the fields of ``summary.json``, which exist also without an estimate."""
    estimate = result if isinstance(result, SpeedupEstimate) else None
    withheld = result if isinstance(result, WithheldEstimate) else None
    return {
        "estimated_leader": estimate and estimate.leader.algorithm,
        "estimated_baseline": estimate and estimate.baseline.algorithm,
        "estimated_speedup": estimate and estimate.speedup,
        "estimated_speedup_interval": estimate and estimate.interval,
        "estimated_speedup_is_significant": bool(estimate and estimate.is_significant),
        "estimated_throughput_ratio": estimate and estimate.throughput_ratio,
        "estimated_sample_ratio": estimate and estimate.sample_ratio,
        "estimate_seeds": estimate.seeds if estimate else 0,
        "estimate_withheld": withheld.reason if withheld else None,
    }

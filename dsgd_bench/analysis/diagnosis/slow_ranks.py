"""Detection of ranks whose gradients are slow without any injected slowdown."""

from collections import defaultdict
from collections.abc import Sequence
from math import comb
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.algorithms import BALANCED
from dsgd_bench.analysis.diagnosis import evidence
from dsgd_bench.analysis.diagnosis.evidence import Values
from dsgd_bench.analysis.diagnosis.findings import Diagnosis, Fault, Finding
from dsgd_bench.analysis.diagnosis.stalls import exceeds_chance
from dsgd_bench.analysis.metrics.run_record import RunMetrics

SLOW_RANK_FACTOR = 1.2
"""Time per sample, relative to a healthy rank's, above which a rank is slow. The
slowest of 300 GPUs in a healthy cluster takes up to 1.14 times the median time."""

SCATTER_FACTOR, STANDARD_ERRORS = 1.1, 4.0
"""A slow rank must also exceed this factor by this many standard errors."""

SINGLE_TRIAL_ERRORS = 6.0
"""`STANDARD_ERRORS` for a single trial, whose few steps may understate the scatter."""

SHARED_CORE_FACTOR = 1.5
"""`SLOW_RANK_FACTOR` for ranks that compute on cores which they share unevenly."""

STALL_SCATTER = 2.0
"""Least relative scatter of a rank that stalls, as a multiple of a healthy rank's."""

MIN_RECURRENCES = 3
"""Trials that must show a fault which comes and goes throughout a job."""


class _Comparison(NamedTuple):
    """One run's times relative to the `healthy` seconds, and their relative errors."""

    ratios: Values
    errors: Values
    healthy: float


class _Suspect(NamedTuple):
    """The trials in which a rank seems slow, and its factor in them."""

    period: range
    factor: float
    is_steady: bool


def diagnose_ranks(
    runs: Sequence[RunMetrics], hosts: tuple[str, ...], min_factor: float
) -> Diagnosis:
    """Return the slow ranks and the paces, given one job's runs in their order."""
    observed = _select_runs(runs)
    if not observed:
        return Diagnosis(hosts)
    trials = [_compare_ranks(run) for run in observed]
    ratios = np.array([trial.ratios for trial in trials])
    errors = np.array([trial.errors for trial in trials])
    healthy_seconds = float(np.median([trial.healthy for trial in trials]))
    shares_cores = evidence.computes_on_shared_cores(observed[0])
    limit = SHARED_CORE_FACTOR if shares_cores else min_factor

    suspects = {}
    for rank in np.flatnonzero((ratios > limit).any(axis=0)).tolist():
        if suspect := _find_slow_trials(ratios[:, rank], limit):
            suspects[rank] = suspect
    is_healthy = np.asarray(ratios.all(axis=0))  # a server has no times
    is_healthy[list(suspects)] = False

    factors, paces = np.median(ratios, axis=0), np.ones(len(hosts))
    stall_shares = np.zeros(len(hosts))
    ranks_by_period = defaultdict(list)
    for rank, (period, factor, is_steady) in suspects.items():
        during = _Trials([observed[i] for i in period], ratios[period], errors[period])
        is_slow = is_steady and during.exceeds_own_scatter(rank, is_healthy)
        periods = 1 if len(period) == len(observed) else comb(len(observed), 2)
        if is_slow or during.has_own_stalls(rank, is_healthy, periods):
            factors[rank] = paces[rank] = factor
            stall_shares[rank] = during.measure_stall_share(rank, is_healthy, factor)
            ranks_by_period[period].append(rank)

    findings = []
    for period, ranks in ranks_by_period.items():
        names = tuple(dict.fromkeys(hosts[rank] for rank in ranks))
        worst = float(paces[ranks].max())
        seconds = worst * healthy_seconds
        finding = Finding(Fault.SLOW_RANK, names, tuple(ranks), worst, measured=seconds)
        findings.append(evidence.date_finding(finding, period, observed, runs))
    return Diagnosis(
        hosts,
        tuple(findings),
        paces=tuple(paces.tolist()) if findings else (),
        sample_seconds=tuple((factors * healthy_seconds).tolist()),
        stall_shares=tuple(stall_shares.tolist()) if stall_shares.any() else (),
    )


def _find_slow_trials(ratios: Values, limit: float) -> _Suspect | None:
    """Return when a rank seems slow, given its ratio in each trial."""
    period = evidence.find_period((ratios > limit).tolist())
    slow = np.flatnonzero(ratios > limit).tolist()
    outside = [index for index in slow if index not in period]
    recurs = len(outside) >= MIN_RECURRENCES and 2 * (slow[-1] - slow[0]) >= len(ratios)
    # In a job of three trials, one may well miss the stalls.
    is_usual = not period and 2 * len(slow) > len(ratios)
    if (recurs or is_usual) and ratios.mean() > limit:
        return _Suspect(range(len(ratios)), float(ratios.mean()), is_steady=False)
    if not period:
        return None
    return _Suspect(period, float(np.median(ratios[period])), is_steady=True)


class _Trials(NamedTuple):
    """Some runs, with their ratios and relative errors of shape (runs, ranks)."""

    runs: Sequence[RunMetrics]
    ratios: Values
    errors: Values

    @property
    def seeds(self) -> int:
        """The number of seeds; each draws the same batches in all its trials."""
        return len({run.trial.seed for run in self.runs})

    def exceeds_own_scatter(self, rank: int, is_healthy: NDArray[np.bool_]) -> bool:
        """Return whether a rank is slow, even if all its scatter is an error."""
        factor = float(np.median(self.ratios[:, rank]))
        if is_healthy.any():  # among noisy times, the fastest are too low a reference
            factor /= max(1.0, np.median(self.ratios[:, is_healthy].mean(axis=1)))
        usual_error = np.median(self.errors[self.ratios > 0])
        error = np.hypot(np.median(self.errors[:, rank]), usual_error)
        return self._is_significant(factor, error)

    def has_own_stalls(
        self, rank: int, is_healthy: NDArray[np.bool_], periods: int
    ) -> bool:
        """Return whether a rank's scatter makes it slow, and the others lack it."""
        if not is_healthy.any():
            return False
        within_trials = np.mean((self.ratios * self.errors) ** 2, axis=0)
        variances = np.maximum(within_trials, self.ratios.var(axis=0))
        mean, usual = self.ratios[:, rank].mean(), self.ratios[:, is_healthy].mean()
        usual_error = np.sqrt(variances[is_healthy].mean()) / usual
        settings = self.runs[0].trial.factors
        is_drawn = settings.get("compute.variation")  # random times follow the seed
        variances /= self.seeds if is_drawn else len(self.runs)
        is_rare = exceeds_chance(mean - usual, variances[rank], variances, periods)
        return is_rare and self._is_significant(mean / usual, usual_error)

    def measure_stall_share(
        self, rank: int, is_healthy: NDArray[np.bool_], factor: float
    ) -> float:
        """Return the share of a slow rank's `factor` that its usual steps lack."""
        recorded = [run.times.sample_quartiles for run in self.runs]
        if not (all(recorded) and is_healthy.any()):
            return 0.0
        quartiles, errors = np.mean(recorded, axis=0), self.errors.mean(axis=0)
        healthy = np.median(quartiles[is_healthy])
        scatters = errors[rank] > STALL_SCATTER * np.median(errors[is_healthy])
        if not (scatters and healthy and quartiles[rank]):
            return 0.0
        steady = max(float(quartiles[rank] / healthy), 1.0)
        return 1 - steady / factor if factor > SCATTER_FACTOR * steady else 0.0

    def _is_significant(self, factor: float, error: float) -> bool:
        required = STANDARD_ERRORS if len(self.runs) > 1 else SINGLE_TRIAL_ERRORS
        margin = required * error / np.sqrt(self.seeds)
        return bool(np.log(factor / SCATTER_FACTOR) > margin)


def _select_runs(runs: Sequence[RunMetrics]) -> list[RunMetrics]:
    """Return the runs in which the ranks work under the most equal conditions."""
    by_drawbacks = defaultdict(list)
    for run in filter(evidence.has_sample_times, runs):
        trial, seconds = run.trial, run.times.sample_seconds
        is_delayed = [delay > 0 for delay in run.times.injected_seconds]
        is_balanced = trial.algorithm == BALANCED
        if is_balanced and any(is_delayed):  # a small batch is slower per sample
            continue
        drawbacks = (
            trial.ranks_per_worker > 1,
            min(seconds) <= 0,
            is_balanced,
            any(is_delayed) and not all(is_delayed),
        )
        by_drawbacks[drawbacks].append(run)
    return by_drawbacks[min(by_drawbacks)] if by_drawbacks else []


def _compare_ranks(run: RunMetrics) -> _Comparison:
    """Compare the ranks of one run, without the time that they waited for a core."""
    times = run.times
    means = np.array(times.sample_seconds)
    errors = np.array(times.sample_errors or np.zeros_like(means))
    is_timed = means > 0
    # Most ranks may stall, so the steadier ones show the error of measurement.
    usual_error = float(np.quantile(errors[is_timed], 0.25, method="lower"))
    tolerance = max(SLOW_RANK_FACTOR, 1 + STANDARD_ERRORS * usual_error)
    healthy_mean = evidence.find_healthy_time(means[is_timed], tolerance)
    quartiles = np.array(times.sample_quartiles)
    if not (evidence.is_contended(run) and quartiles.any()):
        return _Comparison(means / healthy_mean, errors, healthy_mean)

    # Waiting only lengthens a step, so the quartile is free of it, but also of stalls.
    healthy = evidence.find_healthy_time(quartiles[quartiles > 0], tolerance)
    ratios = quartiles / healthy
    if times.core_waits:
        ratios = np.maximum(ratios, (means - times.core_waits) / healthy_mean)
    return _Comparison(ratios, errors, healthy)

"""The fit of the law to the tuned runs, and its validation on left-out workloads."""

import math
from collections import defaultdict
from collections.abc import Iterable, Sequence
from functools import cache
from typing import NamedTuple

import numpy as np
from result_files import Row
from scipy import optimize, stats

from calibration_runs.schedules import Schedule, find_trained, get_schedule
from dsgd_bench.analysis.stats.medians import Interval
from dsgd_bench.tools.standard.hours.law import Calibration, evaluate_law

LOW_QUANTILE, HIGH_QUANTILE, SCATTER_QUANTILE = 0.05, 0.975, 0.9
"""A weight's interval reaches further up, because momentum can only add to the cost."""


class Outcome(NamedTuple):
    """The sample factor of a workload in a cell, and what the benchmark measures there.

    `share` is a worker's batch divided by the workload's critical batch.
    """

    workload: str
    cell: Schedule
    workers: int
    unseen: float
    spread: float
    share: float
    samples_per_second: float
    factor: float
    is_lower_bound: bool

    def predict(self, calibration: Calibration) -> Interval:
        """Return the factor by the law."""
        regime = self.workers, self.unseen, self.spread, self.share
        return evaluate_law(calibration, *regime)

    def measure_error(self, calibration: Calibration) -> float:
        """Return log(true / predicted), or 0 if a lower bound does not contradict."""
        error = math.log(self.factor / self.predict(calibration).value)
        return max(error, 0.0) if self.is_lower_bound else error


Outcomes = tuple[Outcome, ...]


def fit_batch_law(runs: Iterable[Row]) -> tuple[float, float]:
    """Return a workload's least gradients and its share, from its all-reduce runs."""
    ladder = (run for run in runs if run["algorithm"] == "allreduce")
    workers, gradients = np.array(
        [(float(run["workers"]), float(run["gradients"])) for run in ladder]
    ).T
    slope, least = np.polyfit(workers, gradients, 1, w=1 / gradients)
    return float(least), float(slope / least)


def join_outcomes(runs: Sequence[Row], cells: Sequence[Row]) -> dict[str, Outcomes]:
    """Return the outcomes of each workload in all cells."""
    found = {}
    for workload in dict.fromkeys(run["workload"] for run in runs):
        own = {get_schedule(run): run for run in runs if run["workload"] == workload}
        least, share = fit_batch_law(own.values())
        found[workload] = tuple(
            Outcome(
                workload,
                get_schedule(cell),
                int(cell["workers"]),
                float(cell["unseen"]),
                float(cell["spread"]),
                share,
                float(cell["samples_per_second"]),
                float(run["gradients"]) / least,
                run["is_lower_bound"] == "1",
            )
            for cell in cells
            if (run := own.get(find_trained(get_schedule(cell))))
        )
    return found


def select_inexact(outcomes: Outcomes) -> Outcomes:
    """Return each trained schedule once, without all-reduce."""
    return tuple(
        each
        for each in outcomes
        if each.cell == find_trained(each.cell) and each.cell.algorithm != "allreduce"
    )


def with_costs(log_costs: Iterable[float]) -> Calibration:
    """Return the constants that have given weights and no uncertainty."""
    delay, spread = (Interval(*[math.exp(each)] * 3) for each in log_costs)
    return Calibration(delay, spread, scatter=1.0)


@cache
def fit_workload(outcomes: Outcomes) -> tuple[float, ...]:
    """Return the logarithms of the two weights that fit one workload best."""
    inexact = select_inexact(outcomes)
    solution = optimize.least_squares(
        lambda logs: [each.measure_error(with_costs(logs)) for each in inexact], [0, -1]
    )
    return tuple(solution.x)


def fit_law(workloads: Sequence[Outcomes]) -> Calibration:
    """Return the expected weights of another workload, with their uncertainty.

    A weight is taken as log-normal, with the error of predicting each workload's from
    the others'. There are few workloads, so the interval uses Student's quantile.
    """
    logs, count = np.array(list(map(fit_workload, workloads))), len(workloads)
    errors = logs - (logs.sum(axis=0) - logs) / (count - 1)
    quantiles = stats.t.ppf([0.5, LOW_QUANTILE, HIGH_QUANTILE], count - 1)
    delay, spread = (
        Interval(
            *np.exp(mean + variance / 2 + quantiles * math.sqrt(variance)).tolist()
        )
        for mean, variance in zip(logs.mean(0), np.mean(errors**2, 0), strict=True)
    )
    residuals = [
        abs(each.measure_error(with_costs(own)))
        for own, outcomes in zip(logs, workloads, strict=True)
        for each in select_inexact(outcomes)
        if not each.is_lower_bound
    ]
    scatter = math.exp(np.quantile(residuals, SCATTER_QUANTILE))
    return Calibration(delay, spread, scatter)


class Validation(NamedTuple):
    """The predictions for one workload, by the law that the others give.

    Attributes
    ----------
    losses, throughput_losses : list of float
        For each cell, the true time of the leader by predicted hours or by throughput,
        divided by the true best time.
    sole_losses : list of float
        The `losses` of the cells whose leader is ahead throughout the intervals.
    covered : list of bool
        Whether each true factor is in its interval. A lower bound counts only if it is
        above the interval.
    """

    losses: list[float]
    throughput_losses: list[float]
    sole_losses: list[float]
    covered: list[bool]


def validate(outcomes: Outcomes, calibration: Calibration) -> Validation:
    """Compare the predictions of a calibration with one workload's outcomes."""
    cells, result = defaultdict(list), Validation([], [], [], [])
    for each in outcomes:
        cells[each.cell[1:]].append(each)
    for rivals in cells.values():
        rates = np.array([each.samples_per_second for each in rivals])
        true = np.array([each.factor for each in rivals]) / rates
        value, low, high = np.array([e.predict(calibration) for e in rivals]).T / rates
        leader = value.argmin()
        result.losses.append(true[leader] / true.min())
        result.throughput_losses.append(true[rates.argmax()] / true.min())
        if high[leader] < np.delete(low, leader).min():
            result.sole_losses.append(result.losses[-1])
    for each in select_inexact(outcomes):
        factor = each.predict(calibration)
        if not each.is_lower_bound or each.factor > factor.high:
            result.covered.append(factor.low <= each.factor <= factor.high)
    return result


def cross_validate(workloads: dict[str, Outcomes]) -> dict[str, Validation]:
    """Validate on each workload, with constants and intervals from the other ones."""
    return {
        name: validate(own, fit_law([o for o in workloads.values() if o is not own]))
        for name, own in workloads.items()
    }

"""The parts of a learning-rate search that the pilot and the contenders share."""

from collections.abc import Callable
from pathlib import Path

import numpy as np
from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.spec.target_margins import average_margins
from dsgd_bench.spec.trial import BudgetSpec, Trial
from dsgd_bench.study.stacked.curves import Curve
from dsgd_bench.trace import open_trace

RATE_RATIO, MAX_MOVES = 1.7, 6
"""The ratio of neighboring rates, and the most rates beyond the first three."""


def climb(
    score: Callable[[float], float], start: float, ratio: float = RATE_RATIO
) -> dict[float, float]:
    """Score rates around `start` until the lowest score is not at an edge."""
    scores: dict[int, float] = {}

    def find_rate(power: int) -> float:
        return float(f"{start * ratio**power:.3g}")

    best = 0
    for _ in range(1 + MAX_MOVES):
        for power in best, best - 1, best + 1:
            if power not in scores:
                scores[power] = score(find_rate(power))
        best = min(sorted(scores), key=scores.__getitem__)
    return {find_rate(power): value for power, value in scores.items()}


def cut_short(trial: Trial, limit: float) -> Trial:
    """Return a trial that keeps its schedule, but ends after at most `limit` epochs.

    That needs a budget in epochs alone, and a schedule that is not PyTorch's.
    """
    schedule, budget = trial.optimizer.schedule, trial.budget.epochs or 0.0
    has_only_epochs = trial.budget == BudgetSpec(epochs=budget)
    if limit >= budget or schedule.uses_torch or not has_only_epochs:
        return trial
    if schedule.needs_budget:
        schedule = structs.replace(schedule, length=budget)
    return structs.replace(
        trial,
        budget=BudgetSpec(epochs=float(f"{limit:.3g}")),
        optimizer=structs.replace(trial.optimizer, schedule=schedule),
    )


@np.errstate(all="ignore")  # divergence is a valid result
def read_curve(trial: Trial, path: Path, samples: float) -> Curve:
    """Return the curve in a finished run's trace, in epochs of `samples`."""
    trace, algorithm = open_trace(path), ALGORITHMS[trial.algorithm.kind]
    workers = trial.ranks - algorithm.servers(trial.algorithm.settings, trial.ranks)
    steps = np.nansum(trace["copy_steps"][:workers], axis=0)
    epochs = steps * trial.step_batch / samples
    margins = average_margins(trial.measure, trace)
    curve = Curve(error=float(trace["loss_error"][-1]))
    for point in zip(epochs, trace["loss_of_mean"], margins, strict=True):
        curve.add(*map(float, point))
    return curve

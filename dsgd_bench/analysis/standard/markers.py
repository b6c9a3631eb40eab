"""Statistics of a trial's marked gradients, and the validity of the trial.

Number the gradients of all n workers from 0, by their start. If the model at which one
is computed contains the gradients with the weights w, then

    unseen = number - n sum(w)
    spread = sum(w * w) - sum(w) / n

Both are averaged over whole rounds of n gradients, without the first third.
"""

from dataclasses import dataclass, replace
from itertools import pairwise
from typing import TYPE_CHECKING, Literal

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.analysis.standard.marker_damage import describe_damage
from dsgd_bench.io.escape import printable
from dsgd_bench.spec.benchmark import EXCLUSION_KEY, rounds_to_settle

if TYPE_CHECKING:
    from dsgd_bench.trace.reader import Trace

Status = Literal["valid", "short", "drifting", "damaged", "uncovered"]

Floats = NDArray[np.float64]

MAX_GROWTH, GROWTH_INTERVALS = 1.3, 4
"""A statistic keeps growing if it rises by this factor from the middle third of a trial
to the last, and from each of this many intervals to the next. Growth in proportion to
the time gives a factor of 5/3."""

MIN_EXACT_ROUNDS = 3
"""Rounds that suffice if every model contained all earlier rounds, and nothing else."""

ROUNDING = 1e-4
"""Largest rounding error of the spread, and of the unseen gradients per worker."""


@dataclass(frozen=True)
class MarkerMetrics:
    """The gradients that the workers' models contained, as their markers show.

    Attributes
    ----------
    status : str
        ``"valid"``; ``"short"`` if the trial has too few rounds for the statistics,
        although its throughput counts; ``"drifting"`` if the statistics kept growing;
        ``"damaged"`` if a transfer was lost, doubled or torn; or ``"uncovered"`` if
        markers cannot describe the algorithm.
    reason : str
        A clause that explains any status but ``"valid"``.
    unseen : float or None
        Mean number of earlier gradients that the model of a gradient lacks. It is
        (n - 1) / 2 for an all-reduce of n workers.
    spread : float or None
        Mean excess weight of the gradients that have reached only some workers. It is 0
        if a model contains each gradient fully or not at all.
    rounds : int
        Gradients per worker.
    """

    status: Status
    reason: str = ""
    unseen: float | None = None
    spread: float | None = None
    rounds: int = 0

    def scaled(self, workers: int, to: int, gradients: float = 1.0) -> "MarkerMetrics":
        """Return the statistics of `workers`, converted `to` another number of them.

        That is exact if every worker hears directly from all others. Each marked
        gradient stands for `gradients` consecutive ones.
        """
        factor = gradients * (to - 1) / max(workers - 1, 1)
        unseen, spread = self.unseen or 0.0, (self.spread or 0.0) * workers / to
        return replace(self, unseen=factor * unseen, spread=factor * spread)


def marker_metrics(trace: "Trace") -> MarkerMetrics | None:
    """Return the statistics of a finished trial whose benchmark marks its gradients."""
    if not trace.trial.marks_gradients or trace.status == "crashed":
        return None
    if damage := describe_damage(trace):
        return MarkerMetrics("damaged", damage)
    if exclusion := trace.provenance.get(EXCLUSION_KEY):
        return MarkerMetrics("uncovered", printable(str(exclusion)))
    is_worker = trace["serves"] == 0.0
    if np.isnan(trace["marker_sum"][is_worker]).all() and trace["steps_done"].any():
        return MarkerMetrics("uncovered", "it does not compute one gradient per step")
    names = "start", "marker_sum", "marker_spread"
    series = order_readings(*(trace[name][is_worker] for name in names))
    return judge_series(*series, workers=int(is_worker.sum()))


def judge_series(unseen: Floats, spread: Floats, *, workers: int) -> MarkerMetrics:
    """Return the means and the status, given each gradient's statistics in order."""
    rounds = unseen.size // workers
    if rounds < MIN_EXACT_ROUNDS:
        return MarkerMetrics("short", _describe_rounds(rounds, workers), rounds=rounds)
    kept = slice(round(rounds / 3) * workers, rounds * workers)
    unseen, spread = (each[kept].reshape(-1, workers) for each in (unseen, spread))
    level = (workers - 1) / 2
    late, mean_spread = float(unseen.mean()) - level, float(spread.mean())
    late = late if abs(late) > ROUNDING * workers else 0.0
    mean_spread = mean_spread if mean_spread > ROUNDING else 0.0
    found = MarkerMetrics("valid", "", level + late, mean_spread, rounds)
    if not (late or mean_spread):
        return found
    if rounds < rounds_to_settle(workers):
        return replace(found, status="short", reason=_describe_rounds(rounds, workers))
    if _keeps_growing(spread.mean(axis=1) + 1):
        reason = "the workers' models keep drifting apart"
    elif _keeps_growing(unseen.mean(axis=1) + workers):
        reason = "ever more gradients have not reached the other workers"
    else:
        return found
    return replace(found, status="drifting", reason=reason)


def order_readings(
    starts: Floats, totals: Floats, spreads: Floats
) -> tuple[Floats, Floats]:
    """Return both statistics of each gradient, until a worker ran out of markers.

    The arguments have the shape (workers, steps), and are padded with NaN.
    """
    is_unmarked = np.isfinite(starts) & ~np.isfinite(totals + spreads)
    is_kept = starts < starts[is_unmarked].min(initial=np.inf)
    order = np.argsort(starts[is_kept], kind="stable")
    unseen = np.arange(order.size) - len(starts) * totals[is_kept][order]
    return unseen, spreads[is_kept][order]


def _keeps_growing(per_round: Floats) -> bool:
    middle, last = (half.mean() for half in np.array_split(per_round, 2))
    means = [part.mean() for part in np.array_split(per_round, GROWTH_INTERVALS)]
    return bool(last > MAX_GROWTH * middle) and all(a < b for a, b in pairwise(means))


def _describe_rounds(rounds: int, workers: int) -> str:
    return (
        f"it had time for only {rounds} of the {rounds_to_settle(workers)} steps per "
        "worker that its statistics need"
    )

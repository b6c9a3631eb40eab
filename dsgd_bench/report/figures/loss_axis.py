"""Limits and scale of a loss axis, chosen so that diverging runs hide no other run."""

from collections.abc import Sequence
from typing import NamedTuple

from dsgd_bench.analysis.metrics.run_record import RunMetrics

LOG_RANGE = 5.0
"""Losses that span more than this factor are shown on a log scale."""

MARGIN = 0.05
"""Fraction of the data range that is left free above and below."""

BELOW_TARGET = 0.5
"""Largest range shown below a target, as a fraction of the range above it."""

OVERSHOOT = 1e3
"""Distance, in axis heights, at which losses are clipped to keep coordinates finite."""


class LossAxis(NamedTuple):
    """The visible range of losses, and whether its scale is logarithmic."""

    bottom: float
    top: float
    log: bool

    @property
    def clip_range(self) -> tuple[float, float]:
        """The range to which losses are clipped before they are drawn."""
        beyond = OVERSHOOT * (self.top - self.bottom)
        return self.bottom - beyond, self.top + beyond


def divergence_threshold(initial: float) -> float:
    """Return the loss above which a run is diverging: twice a positive initial loss."""
    return initial + (abs(initial) or 1.0)


def is_diverging(run: RunMetrics) -> bool:
    """Return whether a run ended with a non-finite loss, or far above its first one."""
    curve = run.quality.curve
    grown = bool(curve) and curve[-1][1] > divergence_threshold(curve[0][1])
    return grown or run.status == "diverged"


def fit_axis(
    runs: Sequence[RunMetrics],
    targets: Sequence[float],
    crossings: Sequence[float] = (),
) -> LossAxis:
    """Return an axis that shows the targets, and the runs that do not diverge.

    Parameters
    ----------
    runs : sequence of RunMetrics
        The runs; at least one must have a loss curve.
    targets : sequence of float
        Target losses that are drawn.
    crossings : sequence of float, optional
        Losses at which times to target are marked. The axis ends a little below them,
        however far the losses fall afterwards.
    """
    runs = [run for run in runs if run.quality.curve]
    initial = [run.quality.curve[0][1] for run in runs]
    highest = divergence_threshold(max(initial))
    stable = [run for run in runs if not is_diverging(run)] or runs
    losses = [loss for run in stable for _, loss in run.quality.curve]
    low = min(*losses, *initial)
    high = min(max(loss for run in runs for _, loss in run.quality.curve), highest)
    log = low > 0.0 and high >= LOG_RANGE * low
    if crossings and low < (lowest := min(crossings)) < min(initial):
        if log:
            low = max(low, lowest * (lowest / high) ** BELOW_TARGET)
            log = high >= LOG_RANGE * low
        else:
            low = max(low, lowest - BELOW_TARGET * (high - lowest))
    shown = [low, high, *(target for target in targets if target > 0.0 or not log)]
    low, high = min(shown), max(shown)
    if log:
        factor = high**MARGIN / low**MARGIN
        return LossAxis(low / factor, high * factor, log=True)
    margin = MARGIN * (high - low or 1.0)
    return LossAxis(low - margin, high + margin, log=False)

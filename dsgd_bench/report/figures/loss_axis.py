"""Limits and scale of a loss axis, chosen so that diverging runs hide no other run."""

from collections.abc import Sequence
from typing import NamedTuple

from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.report.figures.target_quantity import LOSS, Quantity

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
    quantity: Quantity = LOSS,
) -> LossAxis:
    """Return an axis that shows the targets, and the runs that do not diverge.

    Parameters
    ----------
    runs : sequence of RunMetrics
        The runs; at least one must have a curve of the quantity.
    targets : sequence of float
        Targets that are drawn.
    crossings : sequence of float, optional
        Values at which times to target are marked. The axis ends a little beyond them,
        however far the runs improve afterwards.
    quantity : Quantity, optional
        The plotted quantity. If higher values are better, the axis is the mirror image
        of a linear loss axis.
    """
    sign = -1.0 if quantity.higher_is_better else 1.0
    runs = [run for run in runs if quantity.curve(run)]
    curves = [[sign * value for _, value in quantity.curve(run)] for run in runs]
    stable = [c for c, run in zip(curves, runs, strict=True) if not is_diverging(run)]
    axis = _fit_falling_curves(
        curves,
        min(map(min, stable or curves)),
        [sign * target for target in targets],
        [sign * crossing for crossing in crossings],
        allow_log=sign > 0,
    )
    return axis if sign > 0 else LossAxis(-axis.top, -axis.bottom, log=False)


def _fit_falling_curves(
    curves: Sequence[Sequence[float]],
    best: float,
    targets: Sequence[float],
    crossings: Sequence[float],
    *,
    allow_log: bool,
) -> LossAxis:
    """Return the axis of curves of which the stable ones fall as far as `best`."""
    initial = [curve[0] for curve in curves]
    low = min(best, *initial)
    high = min(max(map(max, curves)), divergence_threshold(max(initial)))
    log = allow_log and low > 0.0 and high >= LOG_RANGE * low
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

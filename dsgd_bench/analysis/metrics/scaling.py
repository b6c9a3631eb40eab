"""Linear speedup analysis: excess loss versus the total number of gradients.

With a learning rate of c sqrt(n / K) for n workers and K steps each, theory predicts
that the excess loss, averaged over the run, falls as 1 / sqrt(n K) for large K. It then
depends only on the total number of gradients n K, which is called linear speedup
(X. Lian et al., NeurIPS 2017, arXiv:1705.09056, for the squared gradient norm).

The exponent comes from a least-squares fit of a power law to all runs with the same
number of workers. Speedups are taken at the midpoint, on a log scale, of the excess
losses with the fewest workers, and power laws interpolate between runs.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import exp, log

import numpy as np

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.metrics.run_record import Metric, RunMetrics
from dsgd_bench.analysis.stats.medians import Estimate, estimate

CURVE_PREFIXES = ("ranks", "budget.", "optimizer.lr")
"""Prefixes of the settings that may differ along a curve and between curves."""

MIN_GRADIENT_RATIO = 2
"""Minimum ratio of a curve's largest to smallest gradient count for fitting a slope."""


def average_model_excess(run: RunMetrics) -> float | None:
    """Return the excess loss of the average model."""
    return run.quality.excess


def local_model_excess(run: RunMetrics) -> float | None:
    """Return the mean excess loss of the workers' local models."""
    return run.quality.local_excess


@dataclass(frozen=True)
class ScalingCurve:
    """The runs of one algorithm and worker count, sorted by number of gradients.

    Attributes
    ----------
    algorithm : str
        Label of the algorithm and of any other settings that the study varies.
    runs : tuple of RunMetrics
        The runs, all of which have a positive `excess`.
    """

    algorithm: str
    workers: int
    runs: tuple[RunMetrics, ...]

    @property
    def gradients(self) -> tuple[int, ...]:
        """Total number of gradients of each run."""
        return tuple(run.times.gradients for run in self.runs)

    def excess(self, metric: Metric) -> tuple[float, ...]:
        """Return `average_model_excess` or `local_model_excess`, one number per run."""
        return tuple(metric(run) or 0.0 for run in self.runs)

    def slope(self, metric: Metric) -> float:
        """Return the exponent of a power law fitted to an excess loss metric.

        The fit uses least squares on log-log axes.
        """
        coefficients = np.polyfit(
            np.log(self.gradients), np.log(self.excess(metric)), 1
        )
        return float(coefficients[0])

    def steps_to(self, excess: float) -> float | None:
        """Return the steps per worker that the average model needs for an excess loss.

        Values between runs are interpolated on log-log axes. Return None if `excess` is
        outside the range of the runs.
        """
        gradients = self._interpolate(excess, self.gradients)
        return None if gradients is None else gradients / self.workers

    def seconds_to(self, excess: float) -> float | None:
        """Return the run time needed for an excess loss, interpolated as `steps_to`."""
        return self._interpolate(
            excess, [run.quality.curve[-1][0] for run in self.runs]
        )

    def _interpolate(self, excess: float, values: Sequence[float]) -> float | None:
        samples = sorted(zip(self.excess(average_model_excess), values, strict=True))
        if not samples[0][0] <= excess <= samples[-1][0]:
            return None
        log_excess, log_values = np.log(samples).T
        return exp(float(np.interp(log(excess), log_excess, log_values)))


def scaling_curves(runs: Sequence[RunMetrics]) -> list[ScalingCurve]:
    """Return a study's curves, by algorithm in order of appearance, then by workers.

    The list is empty unless the study varies both the number of workers and the number
    of gradients, and the optimal loss is known.
    """
    usable = [
        run
        for run in runs
        if (run.quality.excess or 0.0) > 0.0
        and (run.quality.local_excess or 0.0) > 0.0
        and run.quality.curve
        and not run.stopped_at_target
    ]
    varying = [
        name
        for name in labels.varying_fixed_keys([run.trial for run in usable])
        if not name.startswith(CURVE_PREFIXES)
    ]
    varies_slowdown = len({run.trial.slowdown for run in usable}) > 1
    runs_by_curve: dict[tuple[str, int], list[RunMetrics]] = {}
    for run in usable:
        factors = run.trial.fixed_factors
        parts = [run.trial.label, labels.format_settings(factors, varying)]
        if varies_slowdown and run.trial.slowdown != "none":
            parts.append(run.trial.slowdown)
        name = ", ".join(part for part in parts if part)
        runs_by_curve.setdefault((name, run.trial.workers), []).append(run)
    names = list(dict.fromkeys(name for name, _ in runs_by_curve))
    result = [
        ScalingCurve(
            name,
            workers,
            tuple(sorted(curve_runs, key=lambda run: run.times.gradients)),
        )
        for (name, workers), curve_runs in sorted(
            runs_by_curve.items(),
            key=lambda item: (names.index(item[0][0]), item[0][1]),
        )
    ]
    result = [
        curve
        for curve in result
        if curve.gradients[-1] >= MIN_GRADIENT_RATIO * curve.gradients[0]
    ]
    return result if len({curve.workers for curve in result}) > 1 else []


def reference_curve(curves: Sequence[ScalingCurve]) -> ScalingCurve:
    """Return the reference curve: the first one with the fewest workers."""
    return min(curves, key=lambda curve: curve.workers)


def target_excess(curves: Sequence[ScalingCurve]) -> float:
    """Return the excess loss at which speedup is measured.

    It is the geometric midpoint of the reference curve's range.
    """
    excess = reference_curve(curves).excess(average_model_excess)
    return exp((log(max(excess)) + log(min(excess))) / 2)


def speedup(
    curve: ScalingCurve, curves: Sequence[ScalingCurve], quantity: str
) -> float | None:
    """Return the speedup over the reference, in ``steps`` per worker or ``seconds``.

    The curves are compared at the same excess loss of the average model. Return None
    if either curve does not pass through that loss.
    """
    excess, base = target_excess(curves), reference_curve(curves)
    if quantity == "steps":
        base_cost, cost = base.steps_to(excess), curve.steps_to(excess)
    else:
        base_cost, cost = base.seconds_to(excess), curve.seconds_to(excess)
    return base_cost / cost if base_cost and cost else None


def median_slope(curves: Sequence[ScalingCurve], metric: Metric) -> Estimate | None:
    """Return the median slope of the curves, with its confidence interval."""
    return estimate([curve.slope(metric) for curve in curves])

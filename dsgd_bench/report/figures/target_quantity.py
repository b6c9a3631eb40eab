"""The quantity that the loss figure plots: the one on which the target is defined."""

from collections.abc import Sequence
from typing import NamedTuple

from dsgd_bench.analysis.metrics.run_record import Curve, RunMetrics


class Quantity(NamedTuple):
    """A measure of model quality.

    Attributes
    ----------
    key : str
        Its key in ``measure.target``, and its column in the figure's CSV file.
    name : str
        Its name in the axis label and the caption.
    higher_is_better : bool
        Whether training raises it.
    """

    key: str
    name: str
    higher_is_better: bool = False

    @property
    def is_loss(self) -> bool:
        """Whether it is the training or the validation loss."""
        return self.key in ("loss", "validation_loss")

    def curve(self, run: RunMetrics) -> Curve:
        """Return its values for the average model of a run."""
        return run.quality.curve if self.is_loss else run.quality.metric_curve

    def target(self, run: RunMetrics) -> float | None:
        """Return a run's target for it, if there is one."""
        return _target(run, self.key)


LOSS = Quantity("loss", "loss")


def plotted_quantity(runs: Sequence[RunMetrics]) -> Quantity:
    """Return the quantity of the runs' target, or the loss if no run recorded it."""
    for run in runs:
        quality = run.quality
        if _target(run, "validation_loss") is not None:
            return Quantity("validation_loss", "validation loss")
        if quality.metric_curve and _target(run, "accuracy") is not None:
            return Quantity("accuracy", "held-out accuracy", higher_is_better=True)
        if quality.metric_curve:
            name = f"validation {quality.metric_name or 'metric'}"
            return Quantity("metric", name, quality.higher_is_better)
    validated = any(run.quality.validation_loss is not None for run in runs)
    return Quantity("loss", "training loss") if validated else LOSS


def _target(run: RunMetrics, key: str) -> float | None:
    return run.trial.factors.get(f"measure.target.{key}")

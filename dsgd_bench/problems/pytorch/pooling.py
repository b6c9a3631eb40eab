"""Pooling of a workload's loss or metric over evaluation batches.

The pooled value is the one that the function would return for all samples in one batch,
so it does not depend on ``evaluation_batch``. A sum is reported per sample.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.problems.pytorch.denominators import LABELS, RESULT

SAMPLES, LOSS_LABELS = "samples", "labels of the loss"
"""Names of two weights of a batch, besides those of `Denominators.named`."""

PREFERRED_WEIGHTS = (LABELS, RESULT, SAMPLES, LOSS_LABELS)
"""Of several weights that fit the probed batches, the first of these is used."""

Scale = Literal["mean", "sum", "root", "exponential"]


@dataclass(frozen=True)
class BatchValue:
    """The loss or the metric of one batch.

    Attributes
    ----------
    weights : mapping of str to float
        Possible weights of the batch, by name; `SAMPLES` is always among them.
    is_empty : bool
        Whether the value is 0 / 0, as for a batch whose labels are all ignored.
    """

    value: float
    weights: Mapping[str, float]
    is_empty: bool = False


@dataclass(frozen=True)
class Pooling:
    """A weighted mean of batch values.

    Attributes
    ----------
    weight : str
        Name of the batches' weight.
    scale : str
        Whether a batch's value is a mean, a sum, the root of a mean (RMSE), or the
        exponential of one (perplexity).
    """

    weight: str = SAMPLES
    scale: Scale = "mean"

    @np.errstate(all="ignore")  # divergence is a valid result
    def pool(self, batches: Sequence[BatchValue]) -> float:
        """Return the pooled value; NaN if no batch has any weight."""
        means, weights = self._means(batches)
        mean = means @ weights / weights.sum()
        if self.scale == "root":
            return float(np.sqrt(mean))
        return float(np.exp(mean) if self.scale == "exponential" else mean)

    @np.errstate(all="ignore")
    def standard_error(self, batches: Sequence[BatchValue]) -> float:
        """Return the standard error of `pool` from the spread of the batches.

        It is that of a ratio estimator, and NaN for a single batch.
        """
        means, weights = self._means(batches)
        mean, count = means @ weights / weights.sum(), len(means)
        residuals = weights / weights.sum() * (means - mean)
        error = np.sqrt(residuals @ residuals * count / (count - 1 or math.nan))
        if self.scale == "root":
            return float(error / (2 * np.sqrt(mean)))
        return float(error * np.exp(mean) if self.scale == "exponential" else error)

    def weight_of(self, batch: BatchValue) -> float:
        """Return a batch's weight."""
        if batch.is_empty:
            return 0.0
        # Code that returns 0 for a batch without labels computes no denominator.
        missing = batch.weights[SAMPLES] if batch.value else 0.0
        return batch.weights.get(self.weight, missing)

    def _means(
        self, batches: Sequence[BatchValue]
    ) -> tuple[NDArray[np.float64], NDArray[np.float64]]:
        counted = [batch for batch in batches if self.weight_of(batch)]
        values = np.array([batch.value for batch in counted], np.float64)
        weights = np.array([self.weight_of(batch) for batch in counted], np.float64)
        if self.scale == "sum":
            return values / weights, weights
        if self.scale == "root":
            return values**2, weights
        return np.log(values) if self.scale == "exponential" else values, weights


@dataclass(frozen=True)
class Split:
    """The values of a batch and of its parts, from which the pooling is inferred."""

    whole: BatchValue
    parts: Sequence[BatchValue]

    def deviation(self, pooling: Pooling) -> float:
        """Return the relative difference between the pooled parts and the whole."""
        if not pooling.weight_of(self.whole):
            return 0.0 if self.whole.value == 0 else math.inf
        return relative_difference(pooling.pool(self.parts), pooling.pool([self.whole]))


def fitting_poolings(splits: Sequence[Split], tolerance: float) -> Iterator[Pooling]:
    """Yield the poolings under which parts give the whole, the most likely first."""
    observed = dict.fromkeys(name for split in splits for name in split.whole.weights)
    names = [name for name in PREFERRED_WEIGHTS if name in observed or name == SAMPLES]
    names += [name for name in observed if name not in names]
    candidates = [Pooling(name) for name in names] + [Pooling(SAMPLES, "sum")]
    candidates += [Pooling(name, "root") for name in names]
    candidates += [Pooling(name, "exponential") for name in names]
    for pooling in candidates:
        if all(split.deviation(pooling) <= tolerance for split in splits):
            yield pooling


def relative_difference(one: float, other: float) -> float:
    """Return the difference relative to the larger value; infinite if one is NaN."""
    difference = abs(one - other) / (max(abs(one), abs(other)) or 1.0)
    return math.inf if math.isnan(difference) else difference

"""Probe that finds how a workload's loss and metric are pooled over batches.

It evaluates a few batches whole and in two parts, and chooses the pooling under which
the parts give the value of the whole. If there is none, the user is warned.

A mean over samples, tokens or class weights is weighted by its denominator. Any
function that is neither a mean nor a sum, such as F1 or AUC, gets all outputs in one
call, if they fit in 256 MiB. The few batches can miss a rare dependence on the batch
size.
"""

import math
import warnings
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass

import numpy as np

from dsgd_bench.errors import ConfigError
from dsgd_bench.problems.pytorch.datasets import DatasetSamples
from dsgd_bench.problems.pytorch.denominators import LABELS, RESULT
from dsgd_bench.problems.pytorch.measurement import Measurement, Quantity, WorkloadMeter
from dsgd_bench.problems.pytorch.pooling import (
    LOSS_LABELS,
    SAMPLES,
    Pooling,
    Split,
    fitting_poolings,
    relative_difference,
)
from dsgd_bench.problems.pytorch.task import Indices
from dsgd_bench.spec.seeding import seeded
from dsgd_bench.spec.trial import MeasureSpec

PROBED_BATCHES = 4
"""Number of batches that are evaluated whole and in parts."""

MAX_PROBED_SAMPLES = 8
"""Samples in such a batch, unless ``evaluation_batch`` is lower."""

MAX_JOINED_BYTES = 256 * 2**20
"""Limit on the outputs and targets that are kept to call a function only once."""

NOISE_MARGIN = 5.0
"""Multiple of the difference between two random evaluations that counts as noise."""


@dataclass(frozen=True)
class PoolingMethod:
    """The way in which one quantity is evaluated.

    Attributes
    ----------
    joins : bool
        Whether the function is instead called once, on all outputs and targets.
    caveat : str
        A warning, if the result depends on ``evaluation_batch`` nevertheless.
    fits : bool
        Whether `pooling` was exact on the probed batches.
    """

    pooling: Pooling = Pooling()  # noqa: RUF009 (it is immutable)
    joins: bool = False
    caveat: str = ""
    fits: bool = True


@dataclass(frozen=True)
class _Probe:
    """One batch: whole, again with other random numbers, and in two parts."""

    whole: Measurement
    again: Measurement
    parts: Sequence[Measurement]


def choose_method(
    meter: WorkloadMeter,
    samples: DatasetSamples,
    quantity: Quantity,
    tolerance: float,
    batch: int,
) -> PoolingMethod:
    """Probe a quantity on a dataset, with the module in evaluation mode.

    If both ``evaluation_batch`` and the training `batch` are 1, no batch can be split,
    and the quantity counts as a mean over its denominator.
    """
    allowed = max(samples.evaluation_batch, min(batch, 2))
    size = min(allowed, MAX_PROBED_SAMPLES, len(samples))
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        probes = list(_probes(meter, samples, quantity, size))
        noise = (
            relative_difference(p.whole.value.value, p.again.value.value)
            for p in probes
        )
        tolerance += NOISE_MARGIN * max(filter(math.isfinite, noise), default=0.0)
        tolerance = min(tolerance, 0.25)  # a sum must still differ from a mean
        can_join = _can_join(meter, probes, len(samples), tolerance)
    splits = [Split(p.whole.value, [part.value for part in p.parts]) for p in probes]
    pooling = next(fitting_poolings(splits, tolerance), None)
    if pooling is not None:
        # An untrained model may hide that a metric, such as F1, is not a mean.
        joins = can_join and quantity == "metric" and pooling.scale != "sum"
        if joins or samples.is_one_batch or not _is_undecided(splits, pooling):
            return PoolingMethod(pooling, joins)
        finding = "may average over samples or over labels"
    else:
        pooling = next(fitting_poolings(splits, math.inf))
        worst = max(splits, key=lambda split: split.deviation(pooling))
        if can_join or samples.is_one_batch:
            return PoolingMethod(pooling, can_join, fits=False)
        finding = (
            f"is {worst.whole.value:.5g} for one batch, but "
            f"{pooling.pool(worst.parts):.5g} for the same samples in two"
        )
    caveat = (
        f"The workload's {quantity} {finding}, so the reported {quantity} depends on "
        "evaluation_batch. Return one mean, such as total / count of two tensors, and "
        "mask any padding in the model; or, if memory allows, set evaluation_batch = "
        f"{len(samples)}."
    )
    return PoolingMethod(pooling, caveat=caveat, fits=False)


def _probes(
    meter: WorkloadMeter, samples: DatasetSamples, quantity: Quantity, size: int
) -> Iterator[_Probe]:
    def measure(indices: Indices, seed: int = 0) -> Measurement:
        with seeded(seed):
            batch = samples.fixed_batch(indices, seed)
            return meter.measure(batch, [quantity])[quantity]

    # Unequal parts tell weights apart, but not every model accepts a single sample.
    cut = max(2, size // 2 - 1) if size > 3 else 1
    random = np.random.default_rng(0)
    is_random = True
    for _ in range(PROBED_BATCHES if len(samples) > 1 else 0):
        indices = random.choice(len(samples), size, replace=False)
        with suppress(ConfigError):  # an evaluation reports it, if it occurs there
            whole = measure(indices)
            if math.isfinite(whole.value.value):
                again = measure(indices, 1) if is_random else whole
                is_random = again.value.value != whole.value.value
                parts = np.split(indices, [cut]) if size > 1 else [indices]
                yield _Probe(whole, again, [*map(measure, parts)])


def _can_join(
    meter: WorkloadMeter, probes: Sequence[_Probe], samples: int, tolerance: float
) -> bool:
    """Return whether all outputs can be concatenated, and then give the whole value."""
    measurements = [m for probe in probes for m in (probe.whole, *probe.parts)]
    if not meter.are_joinable(measurements):
        return False
    evaluated = min(samples, MeasureSpec().sample)
    if evaluated * measurements[0].bytes_per_sample > MAX_JOINED_BYTES:
        return False
    return all(
        relative_difference(meter.join(probe.parts), probe.whole.value.value)
        <= tolerance
        for probe in probes
    )


def _is_undecided(splits: Sequence[Split], pooling: Pooling) -> bool:
    """Return whether a metric was constant, with unequal labels and no denominator."""
    parts = [part for split in splits for part in split.parts if not part.is_empty]
    labels_per_sample = {
        part.weights.get(LOSS_LABELS, 0.0) / part.weights[SAMPLES] for part in parts
    }
    return (
        pooling.weight not in (LABELS, RESULT)
        and len({part.value for part in parts}) == 1
        and len(labels_per_sample) > 1
    )

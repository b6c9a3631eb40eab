"""A check that all-reduces return the mean of their inputs.

Equal replicas do not show this: if a contribution is lost, all ranks get the same wrong
mean. Each rank therefore keeps a sample of its vector before and after an all-reduce.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from types import TracebackType
from typing import Any

import numpy as np

from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.integrity.sample import sample_within
from dsgd_bench.exchanges.wire_format import sixteen_bit
from dsgd_bench.fabric.base import CollectiveResource, Fabric
from dsgd_bench.fabric.wrapped import WrappedFabric

CHECKS_PER_DOUBLING = 8
"""Checked steps whenever the number of steps doubles, which keeps the records small."""

FULL_SAMPLE_RANKS = 64
"""More ranks share the memory for this many samples, because each one gathers all."""

SIXTEEN_BIT_ERRORS = {"bfloat16": (2.0**-8, 2.0**-126), "float16": (2.0**-11, 2.0**-24)}
"""Bounds on the relative error of one rounding, and on the error of an underflow."""

SIXTEEN_BIT_ROUNDINGS = 4
"""Roundings of a contribution, a node's sum and the mean, and one to spare."""

Reduction = AbstractContextManager[None]


def is_checked(step: int) -> bool:
    """Return whether the all-reduces of a segment's zero-based `step` are checked."""
    interval = 1 << (step // (2 * CHECKS_PER_DOUBLING)).bit_length()
    return step % interval == 0


class CheckedAllReduceFabric(WrappedFabric, CollectiveResource):
    """A fabric that checks the all-reduces of its `zeros_like` vectors, on the host.

    All ranks must start the same all-reduces in each step. `close` is collective.
    """

    def __init__(self, fabric: Fabric, sample: slice, like: Array) -> None:
        super().__init__(fabric)
        thinning = -(-fabric.size // FULL_SAMPLE_RANKS)
        self._sample = slice(sample.start, sample.stop, sample.step * thinning)
        self._vectors: list[tuple[int, Array]] = []  # with their addresses
        self._records = [np.empty((2, 0), like.dtype)]  # inputs, and their results
        self._first_step: int | None = None
        limits = np.finfo(like.dtype)
        self._relative_error = (fabric.size + 2) * float(limits.eps)
        self._absolute_error = fabric.size * float(limits.tiny)
        if wire := sixteen_bit(fabric):
            relative, absolute = SIXTEEN_BIT_ERRORS[wire.format.name]
            self._relative_error += SIXTEEN_BIT_ROUNDINGS * relative
            self._absolute_error += fabric.size * SIXTEEN_BIT_ROUNDINGS * absolute
        if summing := getattr(fabric, "summing", None):
            self.summing = partial(self._reducing, summing, 1 / fabric.size)

    def __getattr__(self, name: str) -> Any:
        """Forward the members that only some fabrics have."""
        return getattr(self._fabric, name)

    def zeros_like(self, x: Array) -> Array:
        vector = self._fabric.zeros_like(x)
        self._vectors.append((vector.ctypes.data, vector))
        return vector

    def average(self, x: Array) -> None:
        record_result = self._record_input(x, 1.0)
        self._fabric.average(x)
        if record_result is not None:
            record_result()

    def averaging(self, x: Array) -> Reduction:
        return self._reducing(self._fabric.averaging, 1.0, x)

    def _reducing(
        self, reducing: Callable[[Array], Reduction], scale: float, x: Array
    ) -> Reduction:
        if record_result := self._record_input(x, scale):
            return _RecordedReduction(reducing(x), record_result)
        return reducing(x)

    def _record_input(self, x: Array, scale: float) -> Callable[[], None] | None:
        """If `x` is to be checked, return the function that records the result."""
        if self._first_step is None:
            self._first_step = self.ledger.steps
        if not is_checked(self.ledger.steps - self._first_step):
            return None
        if (sample := self._find_sample(x)) is None:
            return None
        record = np.array([sample, sample])
        self._records.append(record)

        def record_result() -> None:
            np.multiply(sample, scale, out=record[1])

        return record_result

    def _find_sample(self, x: Array) -> Array | None:
        """Return a view of the sampled elements, if `x` is part of a known vector."""
        address = x.ctypes.data
        for base, vector in self._vectors:
            start = (address - base) // vector.itemsize
            if x.size and 0 <= start < vector.size:
                return x[sample_within(self._sample, start, start + x.size)]
        return None

    @np.errstate(all="ignore")
    def close(self) -> None:
        """Compare the results with the means of all ranks' inputs."""
        self._vectors.clear()
        inputs, results = np.concatenate(self._records, axis=1)
        means, magnitudes = self.agree(inputs, _average_with_magnitudes)
        tolerances = self._relative_error * magnitudes + self._absolute_error
        errors = np.abs(results - means)
        is_finite = np.isfinite(errors)  # an overflow is reported as divergence
        is_wrong = (errors[is_finite] > tolerances[is_finite]).any()
        self.ledger.record_transfer_check(is_intact=not is_wrong)


def _average_with_magnitudes(inputs: list[Array]) -> tuple[Array, Array]:
    values = np.array(inputs, np.float64)
    return values.mean(axis=0), np.abs(values).mean(axis=0)


class _RecordedReduction:
    def __init__(self, reduction: Reduction, record_result: Callable[[], None]) -> None:
        self._reduction, self._record_result = reduction, record_result

    def __enter__(self) -> None:
        self._reduction.__enter__()

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._reduction.__exit__(exc_type, exc, traceback)
        self._record_result()

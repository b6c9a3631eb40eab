"""DASGD's sums of updates in 16 bits, with error feedback.

The rounding error of a sum goes into the next one. The last error is never sent, so its
owner takes it out of its own replica, and all replicas end equal.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import Array, finish
from dsgd_bench.exchanges.sixteen_bit.fabric import CONVERSION_PASSES, SixteenBitFabric
from dsgd_bench.exchanges.sixteen_bit.window_codec import WindowCodec
from dsgd_bench.exchanges.sums.sum_slots import SumSlots
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.step_timers import STREAMS_PER_PASS


class SixteenBitSumSlots(SumSlots):
    """One slot that holds a rounded sum."""

    streams = 2 * CONVERSION_PASSES * STREAMS_PER_PASS

    def __init__(self, fabric: SixteenBitFabric, x: Array) -> None:
        self._codec, self._format = WindowCodec(fabric, x), fabric.format
        super().__init__(fabric, x, count=1)
        self.holds_values = True

    def _allocate(self, fabric: Fabric, x: Array) -> None:  # noqa: ARG002 (in the codec)
        self.window, self.total = self._codec.create_window(), np.zeros_like(x)

    def publish(self) -> None:
        self._codec.extract(self.total, self.window.memory.view(np.uint8))
        finish(self.total)

    @np.errstate(all="ignore")
    def receive(self, values: NDArray[Any], out: Array, *, adds: bool) -> None:
        if adds:
            self._format.add(values.view(np.uint8), 1.0, out)
        else:
            self._format.decode(values.view(np.uint8), out)

    def withdraw_remainder(self, x: Array) -> None:
        x -= self.total
        finish(x)

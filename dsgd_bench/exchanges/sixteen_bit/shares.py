"""Push-sum messages in 16 bits, which conserve the numerators and the weights.

The sender rounds a share p x of its numerator, and subtracts the rounded value. The
rounding error thus stays in its numerator, and no update is lost, however small.
"""

import math
from collections.abc import Sequence

import numpy as np

from dsgd_bench.arrays import Array
from dsgd_bench.arrays.gossip_step import SgdStep
from dsgd_bench.arrays.host_codecs import Bytes
from dsgd_bench.arrays.sixteen_bit import byte_range, pieces
from dsgd_bench.arrays.sixteen_bit_steps import PushedShare, push_share, push_step
from dsgd_bench.exchanges.sixteen_bit.fabric import SixteenBitFabric


class SixteenBitShares:
    """The 16-bit form of `push_sum.ExactShares`.

    A message has the model's dtype, as an `Inbox` requires. Its first bytes hold the
    rounded share of the numerator, and its last element the exact share of the weight.
    """

    def __init__(self, fabric: SixteenBitFabric, mass: Array) -> None:
        self._fabric, self._format = fabric, fabric.format
        self._x, self._w = mass[:-1], mass[-1:]
        self._numerator_bytes = 2 * self._x.size
        self.message_length = math.ceil(self._numerator_bytes / mass.itemsize) + 1

    def split(
        self,
        kept: float,
        sends: Sequence[tuple[float, Sequence[int]]],
        messages: Sequence[Array],
    ) -> None:
        """Move each share of `sends` into its message."""
        x, w = self._x, self._w
        with self._fabric.converting(x, 2 * len(sends)):
            self._fabric.check_range(x)
            self._split_numerator(sends, messages)
            for (share, _), message in zip(sends, messages, strict=True):
                np.multiply(w, share, out=message[-1:])
            w *= kept

    def _split_numerator(
        self, sends: Sequence[tuple[float, Sequence[int]]], messages: Sequence[Array]
    ) -> None:
        outgoing = list(zip(sends, map(self._view_numerator, messages), strict=True))
        if len(outgoing) == 1:
            (share, targets), encoded = outgoing[0]
            self._format.extract(self._x, encoded, share, float(len(targets)))
            return
        for part in pieces(self._x):
            block, position = self._x[part], byte_range(part)
            # All shares are fractions of the block before any subtraction.
            for (share, _), encoded in outgoing:
                self._format.encode(block * share, encoded[position])
            for (_, targets), encoded in outgoing:
                self._format.add(encoded[position], -float(len(targets)), block)

    def step_and_halve(
        self,
        step: SgdStep | None,
        arrived: Array | None,
        sent: Array,
        z: Array,
        weight: float,
    ) -> None:
        """Take any `step`, then mix two messages; the caller has halved the weight."""
        numerator = None if arrived is None else self._view_numerator(arrived)
        share = PushedShare(numerator, self._view_numerator(sent), weight, 0.5)
        if step is None:
            push_share(self._format, self._x, share, z)
        else:
            push_step(self._format, step, share, z)
        self._fabric.check_range(z)
        sent[-1:] = self._w

    def add(self, message: Array) -> None:
        """Add a received share to the numerator and the weight."""
        with self._fabric.converting(self._x, 1):
            self._format.add(self._view_numerator(message), 1.0, self._x)
            self._w += message[-1:]

    def _view_numerator(self, message: Array) -> Bytes:
        return message.view(np.uint8)[: self._numerator_bytes]

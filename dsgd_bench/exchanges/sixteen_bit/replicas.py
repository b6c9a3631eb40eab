"""AD-PSGD's pairwise averaging in 16 bits, which conserves the sum of the models.

The model x stays private, on its device. The window, in host memory, holds p = Q(x),
and partners average only p. Before its next update the owner takes their changes in,
as x <- x - Q(x) + p, so it keeps its own rounding error and loses no small update.

An averaging splits the sum of two published models into two 16-bit halves. Where that
is not exact, the initiator carries the remainder over to its next averaging.
"""

import numpy as np

from dsgd_bench.arrays import Array
from dsgd_bench.arrays.sixteen_bit import SixteenBitFormat
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.pairwise.replicas import Replicas, Update, fetch_blocks
from dsgd_bench.exchanges.sixteen_bit.fabric import SixteenBitFabric
from dsgd_bench.exchanges.sixteen_bit.host_link import HostLink, add_from_host
from dsgd_bench.fabric.base import VectorWindow


class SixteenBitReplicas(Replicas):
    """`Replicas` that update `x` in place, and publish it in 16 bits."""

    _fabric: SixteenBitFabric

    def __init__(
        self, fabric: SixteenBitFabric, x: Array, update: Update, state: CheckpointState
    ) -> None:
        self._link, self._remainder = HostLink(fabric, x), np.zeros(x.size, x.dtype)
        self._format = SixteenBitFormat(fabric.format.name, self._remainder)
        super().__init__(fabric, x, update, state)
        self._model = x

    def _create_window(self, x: Array) -> VectorWindow:
        window = self._link.create_window()
        self._link.encode(x, window.memory.view(np.uint8))
        return window

    def _apply_locked(self, g: Array, out: Array) -> None:
        with self._fabric.converting(out, 2):
            self._take_changes()
        self._update(out, g)
        with self._fabric.converting(out, 1):
            self._link.encode(out, self._local.view(np.uint8))
        self._count_update()

    def _take_changes(self) -> None:
        self._link.keep_error(self._x)
        self._link.add(self._local.view(np.uint8), self._x)

    @np.errstate(all="ignore")  # divergence shows in the loss
    def _average_models(self, neighbor: int, mapped: Array | None) -> float:
        """Average and convert in one pipeline, which all counts as transfer."""
        models, depth = self._models, self._pipeline_depth(neighbor)
        blocks = self._blocks[depth]
        if mapped is not None:
            for part, _ in blocks:
                self._split_sum(part, mapped[part], out=mapped[part])
        else:  # the own window is the send buffer until the flush
            for part, remote in fetch_blocks(models, neighbor, blocks, depth):
                self._split_sum(part, remote, out=self._local[part])
                models.put(self._local[part], neighbor, part)
            models.flush(neighbor)
        self._format.extract(self._remainder, self._local.view(np.uint8))
        return 0.0

    def _split_sum(self, part: slice, remote: Array, out: Array) -> None:
        """Add both published blocks to the remainder, and move half of it to `out`."""
        form, total = self._format, self._remainder[part]
        form.add(self._local[part].view(np.uint8), 1.0, total)
        form.add(remote.view(np.uint8), 1.0, total)
        form.encode(total * 0.5, out.view(np.uint8))
        form.add(out.view(np.uint8), -1.0, total)

    def _finalize(self) -> None:
        self._take_changes()
        add_from_host(self._remainder, self._x)

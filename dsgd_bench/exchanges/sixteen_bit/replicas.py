"""AD-PSGD's pairwise averaging in 16 bits, which conserves the sum of the models.

The model x stays private. The window holds p = Q(x), and partners average only p.
Before its next update the owner takes their changes in, as x <- x - Q(x) + p, so it
keeps its own rounding error and loses no small update.

An averaging splits the sum of two published models into two 16-bit halves. Where that
is not exact, the initiator carries the remainder over to its next averaging.
"""

from collections.abc import Sequence
from contextlib import nullcontext

import numpy as np

from dsgd_bench.arrays import Array, copy
from dsgd_bench.arrays.sixteen_bit import SixteenBitFormat, pieces
from dsgd_bench.arrays.sixteen_bit_steps import published_step
from dsgd_bench.arrays.vectors import prefaulted_like
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.pairwise.replicas import (
    RemoteBlock,
    Replicas,
    Update,
)
from dsgd_bench.exchanges.sixteen_bit.fabric import SixteenBitFabric
from dsgd_bench.exchanges.sixteen_bit.window_codec import WindowCodec
from dsgd_bench.fabric.base import VectorWindow

BLOCKS_PER_FLUSH = 256
"""Blocks of a partner's model that have a buffer. A block is sent back from its buffer,
which only a flush frees. Each flush drains the pipeline, so it must be rare."""


def _allocate_segments(model: Array, parts: Sequence[slice]) -> list[list[RemoteBlock]]:
    """Group the `parts` of `model` into segments, which all use the same buffers."""
    segments = []
    buffers = [prefaulted_like(model[part]) for part in parts[:BLOCKS_PER_FLUSH]]
    for first in range(0, len(parts), BLOCKS_PER_FLUSH):
        pairs = zip(parts[first:], buffers, strict=False)
        segments.append([(part, buffer[: model[part].size]) for part, buffer in pairs])
    return segments


class SixteenBitReplicas(Replicas):
    """`Replicas` that update `x` in place, and publish it in 16 bits."""

    RETURNS_BUFFERS = True
    _fabric: SixteenBitFabric

    def __init__(
        self, fabric: SixteenBitFabric, x: Array, update: Update, state: CheckpointState
    ) -> None:
        self._codec = WindowCodec(fabric, x)
        super().__init__(fabric, x, update, state)
        self._remainder = np.full_like(self._local, 0, x.dtype)  # beside the window
        self._format = SixteenBitFormat(fabric.format.name, self._remainder)
        self._model, self._segments = (
            x,
            _allocate_segments(self._local, self._fetched_parts),
        )
        # The simulator's cost model times the CPU's work itself.
        is_timed = fabric.kind != "virtual" and fabric.window_bus(x)
        self._on_host = self._ledger.time_staging() if is_timed else nullcontext()

    def _create_window(self, x: Array) -> VectorWindow:
        window = self._codec.create_window()
        self._codec.encode(x, window.memory.view(np.uint8))
        return window

    def _apply_locked(self, g: Array, out: Array) -> None:
        published = self._local.view(np.uint8)
        if self._fused is not None and self._fabric.fuses_steps:
            with self._fused.stepping(out, g) as step:
                published_step(self._format, step, published)
                self._fabric.check_range(out)
        else:
            with self._fabric.converting(out, 2):
                self._take_changes()
            self._update(out, g)
            with self._fabric.converting(out, 1):
                self._codec.encode(out, published)
        self._count_update()

    def _take_changes(self) -> None:
        self._codec.replace_rounded(self._x, self._local.view(np.uint8))

    @np.errstate(all="ignore")  # divergence shows in the loss
    def _average_models(self, neighbor: int, mapped: Array | None) -> float:
        """Average and convert in one pipeline, which all counts as transfer."""
        if mapped is not None:
            self._average_block(slice(0, self._local.size), mapped[: self._local.size])
            return 0.0
        models, depth = self._models, self._pipeline_depth(neighbor)
        for segment in self._segments:
            for part, remote in self._fetch_replica(neighbor, segment, depth):
                self._average_block(part, remote)
                models.put(remote, neighbor, part)
            models.flush(neighbor)
        return 0.0

    def _average_block(self, part: slice, remote: Array) -> None:
        own, remainder = self._local[part].view(np.uint8), self._remainder[part]
        with self._on_host:
            self._format.average_pair(own, remote.view(np.uint8), remainder)

    def _finalize(self) -> None:
        self._take_changes()
        for part in pieces(self._x):  # the remainder may be on the host
            target, buffer = self._x[part], self._x[part].copy()
            copy(self._remainder[part], buffer)
            target += buffer

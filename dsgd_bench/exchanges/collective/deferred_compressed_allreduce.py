"""Deferred all-reduce with a codec and error feedback."""

from collections.abc import Sequence
from contextlib import AbstractContextManager

import numpy as np

from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.checkpoint_state import CheckpointState, PrefixedState
from dsgd_bench.exchanges.codecs import CodecName
from dsgd_bench.exchanges.collective.compressed_allreduce import CompressedAllReduce
from dsgd_bench.exchanges.gossip.neighbor_exchange import NeighborExchange
from dsgd_bench.fabric.base import CollectiveResource, Fabric


class DeferredCompressedAllReduce(CollectiveResource):
    """Compressed averaging of slices of a vector, used like `DeferredAllReduce`.

    Each slice has its own compression errors. An overlapped average runs on a helper
    thread, one slice at a time, with the same result as a blocking one.

    Parameters
    ----------
    fabric, x, late
        See `DeferredAllReduce`.
    parts : sequence of slice
        The disjoint slices that will be averaged.
    codec : tuple of (str, float)
        The codec and its density; see `CompressedAllReduce`.
    state : CheckpointState
        This rank's checkpoint state, in which the compression errors are saved.
    """

    def __init__(
        self,
        fabric: Fabric,
        x: Array,
        parts: Sequence[slice],
        codec: tuple[CodecName, float],
        state: CheckpointState,
        *,
        late: bool,
    ) -> None:
        self._fabric, self._x, self._late = fabric, x, late
        self._exchange = NeighborExchange(fabric) if late and fabric.size > 1 else None
        self._pending: tuple[slice, AbstractContextManager[None]] | None = None
        if not late:  # the first average may come after the warm-up
            fabric.connect_all_pairs()
        self._means, self._rounds = {}, {}
        for part in parts:
            prefix = f"slice {part.start} "
            rounds = state.keep(prefix + "rounds", np.zeros(1, np.int64))
            own = PrefixedState(state, prefix, rounds.item(0))
            self._rounds[part.start] = rounds
            self._means[part.start] = CompressedAllReduce(
                fabric, x[part], *codec, feedback=True, state=own
            )

    def begin(self, part: slice) -> None:
        """Start averaging the slice `part`, once the previous one has arrived."""
        self._rounds[part.start] += 1
        if self._exchange is not None:
            self._complete()
            mean = self._means[part.start]
            averaging = mean.averaging(self._x[part], self._exchange)
            averaging.__enter__()
            self._pending = part, averaging

    def finish(self, part: slice) -> None:
        """Complete the average of `part`, which may have begun before a checkpoint."""
        if not self._late:
            self._means[part.start].average(self._x[part])
        elif self._pending is not None and self._pending[0] == part:
            self._complete()

    def _complete(self) -> None:
        pending, self._pending = self._pending, None
        if pending is not None:
            pending[1].__exit__(None, None, None)

    def close(self) -> None:
        """Wait for the pending average, and free the message channel; collective."""
        self._complete()
        if self._exchange is not None:
            self._exchange.close()

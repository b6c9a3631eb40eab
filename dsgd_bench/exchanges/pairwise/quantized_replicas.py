"""Modulo-quantized pairwise averaging (Moniqua) over one-sided RMA.

Each rank publishes the lowest b bits of q = round(x / d) for its model x: one short
integer per element, called a remainder. If two models differ by less than
theta = 2^b d / 2 in every element, their difference in grid steps equals the difference
of their remainders modulo 2^b. The initiator adds half of this difference to its own
model and subtracts it from the partner's remainders. The partner does not take part; it
later recovers the change by comparing its remainders with those it published. Integer
addition is exact, so the sum of all models is conserved.

The pending change is also known only modulo 2^b. A control word therefore holds an
upper bound on its size, in grid steps. Before the pending change could overflow b bits,
the initiator applies it on the owner's behalf: it reads the full model, updates it, and
writes it back.
"""

from typing import Literal

import numpy as np

from dsgd_bench.arrays import Array, blocks, copy, on_gpu
from dsgd_bench.arrays.remainders import (
    Integers,
    QuantizedBlock,
    apply_pending,
    average_remainders,
    publish_remainders,
)
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.pairwise.replicas import (
    HISTORY,
    STEP_UNIT,
    Replicas,
    Update,
)
from dsgd_bench.fabric.base import Fabric, VectorWindow, Window
from dsgd_bench.fabric.columns import CategoryTimers

PENDING_BOUND = 2
"""Index of an extra control word: a bound on a model's pending change, in grid steps.
It is stored negated, because signed integers have one more negative value."""

RECORD_WORDS = slice(HISTORY, PENDING_BOUND + 1)

RemainderType = Literal["whole", "int16", "int8"]


class QuantizedReplicas(Replicas):
    """`Replicas` that exchange quantized remainders, and only rarely full models.

    Parameters
    ----------
    fabric, x, update, state
        See `Replicas`. A GPU model is quantized on the host.
    word : str
        Integer type of a remainder; `whole` is as wide as a model element.
    theta : float
        Bound on the elementwise difference between two models that are averaged. If it
        is exceeded, averaging moves the models apart.
    """

    WORDS = 3
    RETURNS_BUFFERS = True

    def __init__(
        self,
        fabric: Fabric,
        x: Array,
        update: Update,
        state: CheckpointState | None = None,
        *,
        word: RemainderType,
        theta: float,
    ) -> None:
        self._int_type = np.dtype(f"i{x.itemsize}" if word == "whole" else word)
        bits = 8 * self._int_type.itemsize
        self._width, self._grid = 2.0 * theta, theta * 2.0 ** (1 - bits)
        # one averaging moves a model by at most a quarter of the integer range
        self._pending_limit = -(2 ** (bits - 2))
        self._record = np.zeros(2, np.int64)
        super().__init__(fabric, x, self._apply_gradient, state)
        self._model = x.copy() if on_gpu(x) else self._values
        self._update_model = update

    def _list_windows(self) -> list[Window]:
        return [*super()._list_windows(), self._full_models, self._published]

    def _create_window(self, x: Array) -> VectorWindow:
        """Open the remainder window, and two windows that other ranks rarely access."""
        values, word = np.empty(0, x.dtype), np.empty(0, self._int_type)
        current, self._full_models, self._published = (
            self._fabric.vectors(x.size, like) for like in (word, values, word)
        )
        self._values = self._full_models.memory
        copy(x, self._values)
        slices = blocks(self._values)
        longest = slices[0].stop
        self._parts = [
            (
                part,
                QuantizedBlock(
                    self._values[part],
                    self._published.memory[part],
                    current.memory[part],
                ),
            )
            for part in slices
        ]
        # full size: each block is the source of a put, and is in use until the flush
        remote_blocks = np.full(x.size, 0, self._int_type)
        self._remote_blocks = [(part, remote_blocks[part]) for part in slices]
        self._remote_model = np.empty(longest, x.dtype)
        self._remote_published = np.empty(longest, self._int_type)
        self._publish()
        return current

    def close(self) -> None:
        super().close()
        self._parts.clear()  # no view may outlive the memory
        del self._values
        self._full_models.free()
        self._published.free()

    def _sync(self) -> None:
        """Synchronize the windows of the full model and the published remainders."""
        self._full_models.sync()
        self._published.sync()

    def read(self, out: Array) -> None:
        self._locks.acquire(self._ledger.training, self._rank)
        with self._ledger.updating:
            self._finalize()
            copy(self._model, out)
            self._changes_read = self._words.memory.item(HISTORY) % STEP_UNIT
        self._locks.release(self._ledger.training, self._rank)

    def _apply_gradient(self, x: Array, g: Array) -> None:
        """Apply `g` to the locked model, and publish the new remainders."""
        self._finalize()
        self._update_model(x, g)
        if x is not self._values:
            copy(x, self._values)
        self._publish()

    def _finalize(self) -> None:
        """Update the model with the changes that other ranks made to its remainders."""
        self._apply_all_pending()
        if self._model is not self._values:
            copy(self._values, self._model)

    def _apply_all_pending(self) -> None:
        self._sync()
        if self._words.memory.item(PENDING_BOUND):
            for _, part in self._parts:
                self._apply_pending(part)
            self._words.memory[PENDING_BOUND] = 0

    def _apply_pending(self, part: QuantizedBlock) -> None:
        apply_pending(part, self._grid)

    def _average_locked(self, neighbor: int, timers: CategoryTimers) -> int:
        """Average two locked replicas; return the neighbor's history word."""
        models, words, now = self._models, self._words, self._fabric.now
        record, started = self._record, now()
        words.get(neighbor, RECORD_WORDS, out=record)
        words.flush(neighbor)
        history, pending = record.tolist()
        full = pending < self._pending_limit
        arithmetic, negated_shift = self._average_parts(neighbor, full)
        models.flush(neighbor)
        words.memory[HISTORY] += 1
        record[:] = history + 1, negated_shift if full else pending + negated_shift
        words.put(record, neighbor, RECORD_WORDS)
        words.flush(neighbor)
        timers.update += arithmetic
        timers.transfer += now() - started - arithmetic
        if full:
            extra_bytes = (
                self._values.nbytes + self._values.size * self._int_type.itemsize
            )
            self._ledger.traffic.sent(extra_bytes)
            self._ledger.traffic.received(extra_bytes)
        return history

    def _record_exchange(self, neighbor: int, history: int) -> None:
        nbytes = self._values.size * self._int_type.itemsize
        self._ledger.exchanged(nbytes, neighbor)
        self._record_age(history)

    def _average_parts(self, neighbor: int, full: bool) -> tuple[float, int]:
        """Average block by block; return arithmetic seconds and the negated max shift.

        If `full` is true, the neighbor's pending changes are first applied to its
        model.
        """
        models, now = self._models, self._fabric.now
        mapped, arithmetic, negated_shift = self._map_replica(neighbor), 0.0, 0
        started = now()
        self._apply_all_pending()
        if mapped is None:
            arithmetic = now() - started
            # keep as many bytes in flight as for an unquantized model
            depth = (
                self._pipeline_depth(neighbor)
                * self._values.itemsize
                // self._int_type.itemsize
            )
            remote_blocks = self._fetch_replica(neighbor, self._remote_blocks, depth)
        else:
            remote_blocks = ((part, mapped[part]) for part, _ in self._parts)
        for (part, local), (_, remote) in zip(self._parts, remote_blocks, strict=True):
            if full:
                self._apply_pending_remotely(neighbor, part, remote)
            started = now()
            negated_shift = min(negated_shift, self._average_part(local, remote))
            if mapped is None:
                arithmetic += now() - started
                models.put(remote, neighbor, part)
        self._sync()
        return arithmetic, negated_shift

    def _average_part(self, part: QuantizedBlock, remote: Integers) -> int:
        """Move both blocks to their midpoint; return minus the largest grid shift."""
        return -average_remainders(part, remote, self._grid)

    def _apply_pending_remotely(
        self, neighbor: int, part: slice, remote: Integers
    ) -> None:
        """Apply the pending changes to one block of a neighbor's model, remotely."""
        model = self._remote_model[: remote.size]
        published = self._remote_published[: remote.size]
        self._full_models.get(neighbor, part, model)
        self._published.get(neighbor, part, published)
        self._full_models.flush(neighbor)
        self._published.flush(neighbor)
        self._apply_pending(QuantizedBlock(model, published, remote))
        self._full_models.put(model, neighbor, part)
        self._published.put(published, neighbor, part)
        self._full_models.flush(neighbor)
        self._published.flush(neighbor)

    def _publish(self) -> None:
        """Quantize the model and publish its remainders."""
        for _, part in self._parts:
            publish_remainders(part, self._width, self._grid)
        self._sync()

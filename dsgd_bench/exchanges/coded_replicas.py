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

from typing import Any, Literal, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import Array, blocks, copy, on_gpu
from dsgd_bench.exchanges.replicas import HISTORY, STEP, Replicas, Update, arriving
from dsgd_bench.exchanges.resumable import State
from dsgd_bench.fabric.base import Fabric, VectorWindow
from dsgd_bench.fabric.columns import Spans

MOVED = 2
"""Index of an extra control word: a bound on a model's pending change, in grid steps.
It is stored negated, because signed integers have one more negative value."""

RECORD = slice(HISTORY, MOVED + 1)

Word = Literal["whole", "int16", "int8"]

Integers = NDArray[np.signedinteger[Any]]


class Part(NamedTuple):
    """A block of a model, with its remainders as last published and as they are now."""

    model: Array
    shown: Integers
    now: Integers


class CodedReplicas(Replicas):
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

    def __init__(
        self,
        fabric: Fabric,
        x: Array,
        update: Update,
        state: State | None = None,
        *,
        word: Word,
        theta: float,
    ) -> None:
        self._word = np.dtype(f"i{x.itemsize}" if word == "whole" else word)
        bits = 8 * self._word.itemsize
        self._width, self._grid = 2.0 * theta, theta * 2.0 ** (1 - bits)
        # one averaging moves a model by at most a quarter of the integer range
        self._room = -(2 ** (bits - 2))
        self._record = np.zeros(2, np.int64)
        super().__init__(fabric, x, self._move, state)
        self._model = x.copy() if on_gpu(x) else self._values
        self._move_model = update

    def _open(self, x: Array) -> VectorWindow:
        """Open the remainder window, and two windows that other ranks rarely access."""
        values, word = np.empty(0, x.dtype), np.empty(0, self._word)
        now, self._whole, self._shown = (
            self._fabric.vectors(x.size, like) for like in (word, values, word)
        )
        self._values = self._whole.memory
        copy(x, self._values)
        slices = blocks(self._values)
        longest = slices[0].stop
        self._parts = [
            (part, Part(self._values[part], self._shown.memory[part], now.memory[part]))
            for part in slices
        ]
        self._scaled = np.empty(longest, x.dtype)
        self._integers = np.empty(longest, np.promote_types(self._word, np.int32))
        self._half = np.empty(longest, self._word)
        # full size: each block is the source of a put, and is in use until the flush
        theirs = np.empty(x.size, self._word)
        self._theirs = [(part, theirs[part]) for part in slices]
        self._model_there = np.empty(longest, x.dtype)
        self._shown_there = np.empty(longest, self._word)
        self._show()
        return now

    def close(self) -> None:
        super().close()
        self._parts.clear()  # no view may outlive the memory
        del self._values
        self._whole.free()
        self._shown.free()

    def _sync(self) -> None:
        """Synchronize the windows of the full model and the published remainders."""
        self._whole.sync()
        self._shown.sync()

    def read(self, out: Array) -> None:
        with self._holding(self._ledger.training, self._rank), self._ledger.updating:
            self._settle()
            copy(self._model, out)
            self._changes_read = self._words.memory.item(HISTORY) % STEP

    def _move(self, x: Array, g: Array) -> None:
        """Apply `g` to the locked model, and publish the new remainders."""
        self._settle()
        self._move_model(x, g)
        if x is not self._values:
            copy(x, self._values)
        self._show()

    def _settle(self) -> None:
        """Update the model with the changes that other ranks made to its remainders."""
        self._take_in_all()
        if self._model is not self._values:
            copy(self._values, self._model)

    def _take_in_all(self) -> None:
        self._sync()
        if self._words.memory.item(MOVED):
            for _, part in self._parts:
                self._take_in(part)
            self._words.memory[MOVED] = 0

    def _take_in(self, part: Part) -> None:
        taken = np.subtract(part.shown, part.now, out=part.shown)  # modulo 2^b
        self._add(taken, -self._grid, part.model)
        part.shown[:] = part.now

    def _average_held(self, neighbor: int, account: Spans) -> int:
        """Average two locked replicas; return the neighbor's history word."""
        models, words, now = self._models, self._words, self._fabric.now
        record, started = self._record, now()
        words.get(neighbor, RECORD, out=record)
        words.flush(neighbor)
        history, moved = record.tolist()
        full = moved < self._room
        arithmetic, most = self._average_parts(neighbor, full)
        models.flush(neighbor)
        words.memory[HISTORY] += 1
        record[:] = history + 1, most if full else moved + most
        words.put(record, neighbor, RECORD)
        words.flush(neighbor)
        account.update += arithmetic
        account.transfer += now() - started - arithmetic
        if full:
            more = self._values.nbytes + self._values.size * self._word.itemsize
            self._ledger.traffic.sent(more)
            self._ledger.traffic.received(more)
        return history

    def _exchanged(self, neighbor: int, history: int) -> None:
        nbytes = self._values.size * self._word.itemsize
        self._ledger.exchanged(nbytes, neighbor)
        self._note_age(history)

    def _average_parts(self, neighbor: int, full: bool) -> tuple[float, int]:
        """Average block by block; return arithmetic seconds and the negated max shift.

        If `full` is true, the neighbor's pending changes are first applied to its
        model.
        """
        models, now = self._models, self._fabric.now
        reached, arithmetic, most = models.within_reach(neighbor), 0.0, 0
        started = now()
        self._take_in_all()
        if reached is None:
            arithmetic = now() - started
            # keep as many bytes in flight as for an unquantized model
            ahead = self._ahead(neighbor) * self._values.itemsize // self._word.itemsize
            theirs = arriving(models, neighbor, self._theirs, ahead)
        else:
            theirs = ((part, reached[part]) for part, _ in self._parts)
        for (part, ours), (_, there) in zip(self._parts, theirs, strict=True):
            if full:
                self._take_in_for(neighbor, part, there)
            started = now()
            most = min(most, self._average_part(ours, there))
            if reached is None:
                arithmetic += now() - started
                models.put(there, neighbor, part)
        self._sync()
        return arithmetic, most

    def _average_part(self, part: Part, there: Integers) -> int:
        """Move both blocks to their midpoint; return minus the largest grid shift."""
        half = self._half[: there.size]
        np.subtract(there, part.now, out=half)  # modulo 2^b
        half >>= 1
        there -= half
        part.now[:] += half
        part.shown[:] = part.now
        self._add(half, self._grid, part.model)
        return min(int(half.min(initial=0)), -int(half.max(initial=0)))

    def _take_in_for(self, neighbor: int, part: slice, there: Integers) -> None:
        """Apply the pending changes to one block of a neighbor's model, remotely."""
        model = self._model_there[: there.size]
        shown = self._shown_there[: there.size]
        self._whole.get(neighbor, part, model)
        self._shown.get(neighbor, part, shown)
        self._whole.flush(neighbor)
        self._shown.flush(neighbor)
        self._take_in(Part(model, shown, there))
        self._whole.put(model, neighbor, part)
        self._shown.put(shown, neighbor, part)
        self._whole.flush(neighbor)
        self._shown.flush(neighbor)

    def _add(self, steps: Integers, grid: float, model: Array) -> None:
        """Add ``steps * grid`` to a block of a model."""
        way = self._scaled[: steps.size]
        np.multiply(steps, grid, out=way, casting="same_kind")
        model += way

    @np.errstate(invalid="ignore")
    def _show(self) -> None:
        """Quantize the model and publish its remainders."""
        for _, (model, shown, now) in self._parts:
            scaled, integers = self._scaled[: now.size], self._integers[: now.size]
            # reduce to [-theta, theta] first, or large values would overflow the cast
            np.multiply(model, 1 / self._width, out=scaled)
            np.rint(scaled, out=scaled)
            scaled *= -self._width
            scaled += model
            scaled *= 1 / self._grid
            np.rint(scaled, out=scaled)
            np.copyto(integers, scaled, casting="unsafe")
            np.copyto(now, integers, casting="unsafe")  # keeps the lowest b bits
            shown[:] = now
        self._sync()

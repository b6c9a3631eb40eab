"""Every rank's model in a window: read it, average two of them, apply a gradient.

Written once over `base.Window`, for MPI and for virtual time, and one-sided: the
partner's processor takes no part. `Replicas` averages atomically at both ends. There is
a lock word per rank, taken by compare-and-swap; both replicas hold the same average
afterwards, and torn reads are impossible. A rank that cannot have both locks keeps
none, so no rank waits for one that only waits itself. Of the ranks that try, one
succeeds: locks are taken in ascending rank order, so a rank that fails at a second lock
which no exchange holds fails because of a rank that is further up. A rank whose lock
was waited for gives way before it takes two again: it would always come first where an
exchange takes longer than a gradient, and its neighbors would never have their turn.

`lock_free.DifferenceReplicas` does without locks, `accelerated.AcceleratedReplicas`
averages a momentum copy as well, `wait_free.HandoverReplicas` has two threads per rank.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any, Self

from numpy.typing import NDArray

from dsgd_bench.arrays import Array, Scratch, average, blocks, copy
from dsgd_bench.arrays.updates import average_both
from dsgd_bench.errors import FabricError
from dsgd_bench.exchanges.overlapped import Overlapped
from dsgd_bench.exchanges.resumable import State
from dsgd_bench.fabric.base import (
    BACK_OFF_SECONDS,
    Fabric,
    Resource,
    VectorWindow,
    check_vector,
)
from dsgd_bench.fabric.columns import Spans

LOCK, HISTORY = 0, 1  # words at every rank
STEP = 1 << 32
"""A history counts changes of a replica, and in steps of this its owner's gradients.

In one word, so that a rank that counts an averaging learns the age of the model."""

AHEAD = 4
"""Blocks of another node that are asked for before the first one is here, so that a
link is never idle for a round trip; each has a scratch of its own. On one node a single
block, which stays in the cache, is quicker."""

GIVES_WAY = 0.05
"""Share of the time for which a rank held two locks that it pauses before it takes two
again, if another rank waited for them: longer than a try takes, over any network."""

Block = tuple[slice, NDArray[Any]]
"""A part of another rank's vector, and the buffer here that takes it."""

Update = Callable[[Array, Array], None]
"""``update(x, g)`` moves the model `x` by the gradient `g`, in place."""


def arriving(
    window: VectorWindow, rank: int, wanted: Sequence[Block], ahead: int
) -> Iterator[Block]:
    """Get blocks of the vector of `rank`, and yield each one when it is here.

    `ahead` blocks are under way at once, so a buffer may serve again that many blocks
    later, unless it was lent to a put.
    """
    coming = deque(window.getting(rank, *block) for block in wanted[:ahead])
    for later, block in enumerate(wanted, ahead):
        coming.popleft()()
        yield block
        if later < len(wanted):
            coming.append(window.getting(rank, *wanted[later]))


class SharedModels(Resource):
    """What all variants have: the windows, the accounts, the staleness of a read.

    Parameters are those of `Replicas`. A variant says in `HISTORIES` which of its words
    count changes, and in `VECTORS` how many vectors of a model's size it keeps.
    """

    WORDS = 2
    HISTORIES: tuple[int, ...] = (HISTORY,)
    VECTORS = 1  # of a model's size in the window; the first is the model

    def __init__(
        self, fabric: Fabric, x: Array, update: Update, state: State | None = None
    ) -> None:
        state = state or State()
        check_vector(x)
        self._fabric = fabric
        self._ledger = fabric.ledger
        self._rank = fabric.rank
        self._x = x
        self._update = update
        self._models = self._open(x)
        self._words = fabric.words(self.WORDS)
        # the replica, where exchanges find it and where gradients and copies lie
        self._own = self._models.memory[: x.size]
        self._model = self._models.local[: x.size]
        self._scratch = Scratch(self._own)
        for word in self.HISTORIES:
            self._words.memory[word] = state.step * STEP
        self._fill(state)
        self._models.sync()
        self._words.sync()
        # the scratch of every block, by the number of blocks that are under way
        parts = blocks(self._own)
        most = min(AHEAD, len(parts))
        scratch = [self._scratch, *(Scratch(self._own) for _ in range(most - 1))]
        self._blocks = {
            ahead: [
                (part, scratch[number % min(ahead, most)][part])
                for number, part in enumerate(parts)
            ]
            for ahead in (1, AHEAD)
        }
        self._changes_read = 0
        self._steps = state.step  # own gradients in the own replica
        self._gives_way = 0.0  # seconds of the next pause
        self._overlapped = Overlapped(fabric)
        fabric.barrier()  # no replica is read before it is filled

    def _open(self, x: Array) -> VectorWindow:
        """Open the window in which others find this rank's model, and put it there."""
        models = self._fabric.vectors(self.VECTORS * x.size, x)
        for start in range(0, self.VECTORS * x.size, x.size):
            copy(x, models.local[start : start + x.size])
        return models

    def _fill(self, state: State) -> None:
        """Fill what the windows hold besides the model."""

    def average_with(self, neighbor: int | None) -> None:
        """Average this rank's replica with a neighbor's, if there is one."""
        if neighbor is not None:
            self._average(neighbor, self._ledger.training)

    def averaging(self, neighbor: int | None) -> AbstractContextManager[None]:
        """Average on a thread of its own while the ``with`` block runs."""
        if neighbor is None:
            return nullcontext()
        ledger, now = self._ledger, self._fabric.now
        waited = ledger.overlapped.waiting

        def book(started: float) -> None:
            exposed = now() - started
            # at most as long as the exchange waited for locks; the rest was transfer
            waiting = min(exposed, ledger.overlapped.waiting - waited)
            ledger.training.waiting += waiting
            ledger.training.transfer += exposed - waiting

        return self._overlapped.during(partial(self._average, neighbor), book)

    def _average(self, neighbor: int, account: Spans) -> None:
        raise NotImplementedError

    def close(self) -> None:
        """Wait for the last exchange with this rank, hand the model back, free."""
        self._overlapped.close()
        self._fabric.barrier()
        self._models.sync()
        self._words.sync()
        self._settle()
        copy(self._model, self._x)
        del self._own, self._model  # no view may outlive the memory
        self._models.free()
        self._words.free()

    def _settle(self) -> None:
        """Do what is left to do when no rank averages any more; collective."""

    def _ahead(self, neighbor: int) -> int:
        """Return how many blocks of a neighbor's model shall be under way at once."""
        return 1 if neighbor in self._fabric.near else AHEAD

    def _note_age(self, history: int) -> None:
        """Note the age of a model of that history in own steps; none if it is ahead."""
        self._ledger.averaged(max(0, self._steps - history // STEP))


class Replicas(SharedModels):
    """Replicas that are averaged atomically at both ends, under lock words.

    Parameters
    ----------
    fabric : Fabric
        This rank's fabric.
    x : array of shape (dim,)
        Initial model; holds the final one after `close`.
    update : callable
        How a gradient moves the model: ``update(x, g)``, in place.
    state : State, optional
        Of this rank, if it may be stopped and go on.
    """

    def read(self, out: Array) -> None:
        """Copy this rank's replica to `out`, whole even if averaged meanwhile."""
        with self._holding(self._ledger.training, self._rank), self._ledger.copying:
            copy(self._model, out)
            self._changes_read = self._words.memory.item(HISTORY) % STEP

    def apply(self, g: Array, out: Array) -> None:
        """Move this rank's replica by `g`, and read it to `out`, in one go.

        What the ledger notes as staleness is how often the replica changed since it was
        read last: since the model that `g` was taken at.
        """
        with self._holding(self._ledger.training, self._rank):
            self._apply_held(g, out)

    def average_and_apply(self, neighbor: int | None, g: Array, out: Array) -> None:
        """Do `average_with` and then `apply`, holding this rank's replica throughout.

        The neighbor's is released in between. Two locks fewer are taken than one after
        the other.
        """
        if neighbor is None:
            self.apply(g, out)
            return
        with self._holding(self._ledger.training, self._rank, neighbor) as held:
            history = self._average_held(neighbor, self._ledger.training)
            held.release(neighbor)
            self._apply_held(g, out)
        self._exchanged(neighbor, history)

    def _apply_held(self, g: Array, out: Array) -> None:
        """Move this rank's replica, which is held, by `g`, and read it to `out`."""
        with self._ledger.updating:
            history = self._words.memory.item(HISTORY)
            self._update(self._model, g)
            self._words.memory[HISTORY] = history + STEP + 1
        with self._ledger.copying:
            copy(self._model, out)
        changes = history % STEP
        self._steps += 1
        self._ledger.changes = changes - self._changes_read
        self._changes_read = changes + 1

    def _average(self, neighbor: int, account: Spans) -> None:
        """x_i, x_j <- (x_i + x_j) / 2, by this rank, at both ends."""
        with self._holding(account, self._rank, neighbor):
            history = self._average_held(neighbor, account)
        self._exchanged(neighbor, history)

    def _average_held(self, neighbor: int, account: Spans) -> int:
        """Average two replicas that are held; return the history of the neighbor's.

        The last transfer is flushed before a lock is released.
        """
        models, words, now = self._models, self._words, self._fabric.now
        started = now()
        words.memory[HISTORY] += 1
        there = words.within_reach(neighbor)
        if there is None:
            history = words.add(1, neighbor, HISTORY)
        else:  # atomic by the lock
            history = there.item(HISTORY)
            there[HISTORY] = history + 1
        arithmetic = self._average_models(neighbor, models.within_reach(neighbor))
        models.flush(neighbor)
        account.update += arithmetic
        account.transfer += now() - started - arithmetic
        return history

    def _exchanged(self, neighbor: int, history: int) -> None:
        """Book an averaging with a model of that history."""
        self._ledger.exchanged(self._models.memory.nbytes, neighbor)
        self._note_age(history)

    def _average_models(self, neighbor: int, reached: Array | None) -> float:
        """Average with the model of a neighbor; return the seconds of arithmetic.

        What is in reach is averaged where it lies: then all of it is transfer. Else in
        blocks that fit the cache: each is averaged while it is there, and its put runs
        under the gets of the next ones.
        """
        if reached is not None:
            average_both(reached[: self._own.size], self._own)
            return 0.0
        models, now = self._models, self._fabric.now
        arithmetic, ahead = 0.0, self._ahead(neighbor)
        for part, theirs in arriving(models, neighbor, self._blocks[ahead], ahead):
            ours = self._own[part]
            arithmetic -= now()
            average(theirs, ours)
            arithmetic += now()
            models.put(ours, neighbor, part)
        return arithmetic

    def _holding(self, account: Spans, *ranks: int) -> "_Holding":
        """Hold the lock words of `ranks`; the time until they are held is waiting."""
        return _Holding(self, account, ranks)


class _Holding:
    """Lock words in hand. A class, since a generator costs microseconds more.

    A rank that holds its own word owns its model and its history as plain memory:
    others change them under this lock only, and flush before they release it.
    """

    __slots__ = ("_account", "_ranks", "_replicas", "_since")

    def __init__(self, replicas: Replicas, account: Spans, ranks: tuple[int, ...]):
        self._replicas, self._account = replicas, account
        self._ranks = sorted(ranks)

    def __enter__(self) -> Self:
        r, tries = self._replicas, 0
        started = r._fabric.now()
        if r._gives_way and len(self._ranks) > 1:
            r._fabric.pause(r._gives_way)
            r._gives_way = 0.0
        while (taken := self._take()) is not None:
            rank, by = taken
            r._words.rest(
                rank, LOCK, by, BACK_OFF_SECONDS[min(tries, len(BACK_OFF_SECONDS) - 1)]
            )
            tries += 1
        r._models.sync()
        r._words.sync()
        self._since = r._fabric.now()
        self._account.waiting += self._since - started
        if tries:
            r._ledger.counts["lock_retries"] += tries
        return self

    def _take(self) -> tuple[int, int] | None:
        """Take all locks, or none; return None, or which one is taken and by whom."""
        r = self._replicas
        swap, mine = r._words.compare_and_swap, r._rank + 1
        for number, rank in enumerate(self._ranks):
            if by := swap(0, mine, rank, LOCK):
                for held in self._ranks[:number]:
                    self._let_go(held)
                if by > 0:
                    swap(by, -by, rank, LOCK)  # so that its holder knows
                return rank, by
        return None

    def _let_go(self, rank: int) -> bool:
        """Release a lock; return whether another rank has waited for it."""
        r = self._replicas
        swap, mine = r._words.compare_and_swap, r._rank + 1
        held = swap(mine, 0, rank, LOCK)
        if held == -mine:
            swap(-mine, 0, rank, LOCK)
            return True
        if held != mine:
            raise FabricError(
                f"rank {r._rank} released the replica of rank {rank} but rank "
                f"{abs(held) - 1} held it: two algorithms share one window"
            )
        return False

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        if kind is not None:
            return  # a failed rank ends the run; no rank shall find half a model
        self.release(*reversed(self._ranks))

    def release(self, *ranks: int) -> None:
        """Release some of the locks in hand, once what was stored can be seen."""
        r = self._replicas
        started = r._fabric.now()
        r._models.sync()
        r._words.sync()
        for rank in ranks:
            self._ranks.remove(rank)
            if self._let_go(rank):
                pause = GIVES_WAY * (started - self._since)
                r._gives_way = max(r._gives_way, pause)
        self._account.transfer += r._fabric.now() - started

"""Replicas for wait-free AD-PSGD, with a training thread and a communication thread.

See `adpsgd_waitfree` and arXiv:1710.06952. The training thread pulls a copy of the
model and hands over gradients; the communication thread applies them and averages with
neighbors. The threads share a gradient accumulator and a triple-buffered model, which
they exchange by swapping references. Neither waits for the other longer than one pass
over memory, and computation never waits for the network unless accumulation is off.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from types import TracebackType

import numpy as np

from dsgd_bench.arrays import Array, copy, finish
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.pairwise.replicas import (
    HISTORY,
    LOCK,
    STEP_UNIT,
    Replicas,
    Update,
)
from dsgd_bench.fabric.base import Fabric, can_close_collectively
from dsgd_bench.fabric.columns import CategoryTimers


class WaitFreeReplicas(Replicas):
    """`Replicas` whose gradients go through an accumulator.

    Parameters
    ----------
    fabric, x, update, state
        See `Replicas`. `update` runs on the communication thread with the sum of the
        gradients handed over since its last call, and must not record any time itself.
    repair : callable
        ``repair(y, g)`` updates the pulled copy `y` in place with a gradient that was
        handed over but is not yet included in `y`.
    accumulate : bool
        Whether `hand_over` adds to gradients that have not been applied yet. Otherwise
        it waits for the communication thread to apply them.
    """

    def __init__(
        self,
        fabric: Fabric,
        x: Array,
        update: Update,
        repair: Update,
        state: CheckpointState | None = None,
        *,
        accumulate: bool = True,
    ) -> None:
        super().__init__(fabric, x, update, state)
        self._resume_step = self._steps
        self._repair, self._bus = repair, fabric.window_bus(x)
        self._mutex = fabric.mutex()  # held for a swap or a memory pass, never for MPI
        # A binary semaphore: `hand_over` acquires it, and `take_over` releases it.
        self._vacancy = None if accumulate else fabric.mutex()
        self._sum, self._taken = np.zeros_like(x), np.zeros_like(x)
        self._front, self._middle, self._back = x.copy(), x.copy(), x.copy()
        self._fresh = False
        self._submitted = 0  # gradients handed over so far
        self._included = 0  # how many of them the middle buffer includes
        self._last: Array | None = None
        self._middle_changes = self._submitted_changes = 0

    def pull(self) -> Array:
        """Return the newest copy of this rank's replica, valid until the next call.

        The gradient handed over last is added to it if the communication thread has
        not applied it yet.
        """
        self._overlapped.check()
        fabric, timers = self._fabric, self._ledger.training
        started = fabric.now()
        with self._mutex:
            timers.waiting += fabric.now() - started
            needs_repair = self._last is not None
            if self._fresh:
                self._front, self._middle = self._middle, self._front
                self._fresh = False
                self._changes_read = self._middle_changes
                needs_repair = self._included < self._submitted
        if needs_repair and self._last is not None:
            with self._ledger.updating:
                self._repair(self._front, self._last)
        self._last = None
        return self._front

    def hand_over(self, g: Array) -> None:
        """Add `g` to the accumulator; do not modify `g` until the next `pull`."""
        started = self._fabric.now()
        if (vacancy := self._vacancy) is not None:
            vacancy.__enter__()
        with self._mutex:
            self._ledger.training.waiting += self._fabric.now() - started
            with self._ledger.updating:
                self._sum += g
                finish(g)  # the other thread may take it as soon as it has the mutex
                self._submitted += 1
                self._submitted_changes = self._changes_read
        self._last = g

    def hand_over_passively(self, g: Array) -> None:
        """Run `hand_over` and `take_over` for a rank that has no communication loop.

        If a partner holds the replica, a helper thread applies `g` after that
        averaging, and the caller goes on. The next call waits for it.
        """
        self._join_take_over()
        self.hand_over(g)
        is_free = not self._words.compare_and_swap(0, 0, self._rank, LOCK)
        self._overlapped.begin(lambda _: self.take_over())
        if is_free:
            self._join_take_over()

    def _join_take_over(self) -> None:
        started = self._fabric.now()
        self._overlapped.join()
        self._ledger.training.waiting += self._fabric.now() - started

    def take_over(self) -> None:
        """Apply the accumulated gradients, and publish the model for the next `pull`.

        This computes ``x_i <- x_i - lr G`` and ``G <- 0`` for the accumulator G.
        G is taken only after the replica's lock is acquired, which may take long. A
        copy without the gradients handed over meanwhile would undo training progress.
        """
        timers = self._ledger.overlapped
        self._locks.acquire(timers, self._rank)
        started = self._fabric.now()
        with self._mutex:
            self._sum, self._taken = self._taken, self._sum
            included, changes_read = self._submitted, self._submitted_changes
        history = self._words.memory.item(HISTORY)
        changes = history % STEP_UNIT
        self._update_and_read(self._taken if included > self._included else None)
        if included > self._included:
            self._taken.fill(0.0)
            new_gradients = included - self._included
            self._words.memory[HISTORY] = history + new_gradients * STEP_UNIT + 1
            self._steps = self._resume_step + included
            self._ledger.changes = changes - changes_read
            changes += 1
        finish(self._taken)
        timers.update += self._fabric.now() - started
        self._locks.release(timers, self._rank)
        with self._mutex:
            self._middle, self._back = self._back, self._middle
            if included > self._included:
                self._release_vacancy()
            self._included, self._middle_changes = included, changes
            self._fresh = True

    def _release_vacancy(self) -> None:
        if self._vacancy is not None:
            self._vacancy.__exit__(None, None, None)

    def _stop_waiting(self) -> None:
        """Keep `hand_over` from waiting for a communication thread that has ended."""
        with self._mutex:
            if self._submitted > self._included:
                self._release_vacancy()
            self._vacancy = None

    def _update_and_read(self, g: Array | None) -> None:
        """Apply `g`, if any, to the locked replica, and copy it to the back buffer."""
        if self._bus is None:
            if g is not None:
                self._update(self._model, g)
            copy(self._model, self._back)
            return
        self._bus.uploading(self._local, self._back)()
        if g is not None:
            self._update(self._back, g)
            self._bus.downloading(self._back, self._local)()

    def average_overlapped(self, neighbor: int | None) -> None:
        """Average with a neighbor, if there is one, on the communication thread."""
        if neighbor is not None:
            self._average(neighbor, self._ledger.overlapped)

    def overlapped(
        self, communicate: Callable[[], None] | None
    ) -> AbstractContextManager[None]:
        """Return a context manager that loops any `communicate` on a helper thread."""
        return _CommunicationLoop(self, communicate) if communicate else nullcontext()

    def close(self) -> None:
        self._overlapped.join()
        super().close()


class _CommunicationLoop:
    """Context manager that runs the communication thread and drains it on exit."""

    def __init__(self, replicas: WaitFreeReplicas, work: Callable[[], None]) -> None:
        self._replicas = replicas
        self._work = work
        self._ended = False

    def __enter__(self) -> None:
        self._replicas._overlapped.begin(self._loop)

    def _loop(self, _timers: CategoryTimers) -> None:
        try:
            while not self._ended:
                self._work()  # records its own time, on the same timers
        except Exception:
            self._replicas._stop_waiting()  # the next `pull` raises the exception
            raise

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._ended = True
        if can_close_collectively(self._replicas._fabric, exc_type):
            self._replicas._overlapped.join()
            self._replicas.take_over()

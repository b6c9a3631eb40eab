"""Seeded discrete-event scheduler that runs ranks as greenlets in virtual time."""

import gc
import math
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from heapq import heappop, heappush, heappushpop
from typing import Any, TypeAlias

import numpy as np
from greenlet import GreenletExit, getcurrent, greenlet

from dsgd_bench.arrays import rng
from dsgd_bench.errors import FabricError
from dsgd_bench.fabric.base import ANY_WORD
from dsgd_bench.fabric.virtual.flows import PendingCompletion
from dsgd_bench.fabric.virtual.message_matching import MatchingQueues, Task
from dsgd_bench.fabric.virtual.network import AdversarialNetwork, Interconnect
from dsgd_bench.fabric.virtual.unflushed import UnflushedOperations
from dsgd_bench.io.phrases import join_first

WordAddress: TypeAlias = tuple[int, int, int]
"""The address of a control word: window, rank and index."""

LIVELOCK_EVENTS = 10_000
"""Consecutive events per rank without a transfer, lock acquisition or collective that
indicate a livelock, if they also span `LIVELOCK_SLEEP_FACTOR` times the longest
sleep."""

LIVELOCK_SLEEP_FACTOR = 10.0

MAX_LISTED_RANKS = 16
"""Maximum number of ranks whose state an error message lists."""


GC_THRESHOLD = 1_000_000
"""Allocations between garbage collections during a simulation. Each rank has thousands
of objects in reference cycles, and none of them becomes garbage before the end."""


@contextmanager
def _raised_gc_threshold() -> Iterator[None]:
    """Raise the garbage collector's threshold to `GC_THRESHOLD` within the block."""
    previous = gc.get_threshold()
    gc.set_threshold(GC_THRESHOLD, *previous[1:])
    try:
        yield
    finally:
        gc.set_threshold(*previous)


@dataclass
class CollectiveState:
    """State of one collective: its kind, the contributions and the last arrival time.

    The first rank to leave computes `result` for all ranks. `pending_flows` tracks the
    collective's flows if the network uses the flow model.
    """

    description: str
    first_rank: int
    values: dict[int, Any] = field(default_factory=dict)
    waiting: list[Task] = field(default_factory=list)
    complete_at: float | None = None
    pending_flows: PendingCompletion | None = None
    result: Any = None


class Scheduler:
    """The virtual clock and event queue shared by `size` simulated ranks.

    Parameters
    ----------
    network : AdversarialNetwork or Interconnect
        The cost model. A `AdversarialNetwork` selects strict mode, which is adversarial
        and checks for misuse. An `Interconnect` selects fast mode, which skips
        expensive checks.
    seed : int
        Seed that determines the jitter and the order of simultaneous events.

    Attributes
    ----------
    time : float
        Current virtual time in seconds.
    in_calls : list of int
        For each rank, the number of its greenlets that are inside a fabric call. Only
        tracked if RMA progress depends on the target's CPU.
    stalled : dict
        By target rank, the greenlets that wait for it to enter a fabric call.
    resting : dict
        By control word, the greenlets that wait for a change, with their poll interval.
    unflushed : UnflushedOperations
        The incomplete RMA operations of each thread, in strict mode.
    """

    def __init__(
        self,
        size: int,
        network: AdversarialNetwork | Interconnect | None = None,
        seed: int = 0,
    ):
        self.size = size
        self.network = network or AdversarialNetwork()
        self.strict = isinstance(self.network, AdversarialNetwork)
        self.time = 0.0
        self.clock_offsets = [0.0] * size  # clock offsets, shared by all ranks
        self.in_calls = [0] * size
        self.stalled: dict[int, list[Task]] = {}
        self.resting: dict[WordAddress, list[tuple[Task, float]]] = {}
        self._rested_windows: dict[int, None] = {}  # an ordered set
        self._no_op_context = nullcontext()
        self._progress_is_automatic = self.strict or not self.network.needs_target_cpu
        self._random = rng.generator(seed, "schedule")
        self._random_numbers: list[float] = []
        self._hub = getcurrent()
        self._unstarted: Task | None = None
        self._events: list[tuple[float, float, int, Task]] = []
        self._sequence_number = 0
        self.events = 0
        # in events; a single rank cannot livelock
        self._spin_limit = LIVELOCK_EVENTS * size if size > 1 else math.inf
        self._livelock_check_at = self._spin_limit
        self._last_progress_at = 0.0
        self._longest_sleep = 0.0
        self._parked: dict[greenlet, str] = {}
        self._ranks: list[Task] = []
        self._idle_helpers: list[tuple[Task, list[Callable[[], None]]]] = []
        self._finished: set[int] = set()
        self.collectives: dict[int, CollectiveState] = {}
        self.mailboxes: dict[int, list[MatchingQueues]] = {}
        self.unflushed = UnflushedOperations()
        self.broken = False

    def run_ranks(self, work: Callable[[int], Any]) -> list[Any]:
        """Run ``work(rank)`` for every rank and return the results, ordered by rank.

        Raises
        ------
        FabricError
            If the ranks violate MPI semantics, deadlock or livelock.
        """
        results: list[Any] = [None] * self.size

        def rank_main(rank: int) -> None:
            results[rank] = work(rank)
            self.unflushed.check_exit(getcurrent(), rank)
            self._finished.add(rank)
            self.record_progress()

        self._hub = getcurrent()
        self._ranks = [
            self.spawn(partial(rank_main, rank)) for rank in range(self.size)
        ]
        try:
            with _raised_gc_threshold():
                self._loop()
        except BaseException:
            self.broken = True  # context managers must now skip collective cleanup
            for task in self._ranks:
                if task:
                    task.throw(GreenletExit)
            raise
        finally:
            while self._idle_helpers:  # a suspended greenlet is never collected
                helper, _ = self._idle_helpers.pop()
                helper.switch()  # it ends, since it has no work
        return results

    def _loop(self) -> None:
        while self._events or self._unstarted is not None:
            task, self._unstarted = self._unstarted, None
            if task is None:
                task = self._pop_next_task()
            task.switch()
        if len(self._finished) < self.size:
            raise FabricError(f"deadlock: {self._describe_ranks()}")

    def _pop_next_task(self) -> greenlet:
        """Advance the clock to the next event and return its greenlet."""
        self.time, _, _, task = heappop(self._events)
        self.events += 1
        if self.events > self._livelock_check_at:
            self._check_livelock()
        return task

    def yield_to_next(self) -> None:
        """Switch directly to the next due greenlet; return when rescheduled."""
        if self.broken:
            raise GreenletExit  # a rank that is being terminated must not block
        task = self._pop_next_task() if self._events else self._hub
        if task is not getcurrent():
            if task:
                task.switch()
            else:
                self._start(task)

    def _start(self, task: Task) -> None:
        """Start a new greenlet from the hub.

        Starting it here would nest its stack on this one's, up to thousands deep.
        """
        self._unstarted = task
        self._hub.switch()

    def record_progress(self) -> None:
        """Record that a rank made progress, which resets livelock detection."""
        self._livelock_check_at = self.events + self._spin_limit
        self._last_progress_at = self.time

    def _check_livelock(self) -> None:
        """Report a livelock if no progress was made for far longer than any sleep."""
        if (
            self.time - self._last_progress_at
            > LIVELOCK_SLEEP_FACTOR * self._longest_sleep
        ):
            raise FabricError(f"livelock: {self._describe_ranks()}")

    def _describe_ranks(self) -> str:
        parts = []
        for rank, task in enumerate(self._ranks):
            if rank in self._finished:
                parts.append(f"rank {rank} has finished")
            else:
                activity = self._parked.get(task, "is polling a lock or sleeping")
                parts.append(f"rank {rank} {activity}")
        return join_first(parts, MAX_LISTED_RANKS)

    def draw(self) -> float:
        """Return the schedule's next uniform random number in [0, 1)."""
        return (self._random_numbers or self._draw_more()).pop()

    def _draw_more(self) -> list[float]:
        """Refill the random numbers in bulk; one draw costs as much as an event."""
        numbers: list[float] = self._random.random(256).tolist()
        self._random_numbers = numbers
        return numbers

    def schedule(self, time: float, task: Task) -> None:
        """Schedule a greenlet at `time`; ties are broken randomly."""
        self._sequence_number += 1
        tie = self.draw()
        heappush(self._events, (time, tie, self._sequence_number, task))

    def sleep(self, seconds: float) -> None:
        """Sleep for `seconds` of virtual time while other ranks run.

        This is the hot path of every simulation, so its helpers are inlined.
        """
        if seconds > self._longest_sleep:  # noqa: PLR1730 (avoids a call to max)
            self._longest_sleep = seconds
        if self.broken:
            raise GreenletExit  # a rank that is being terminated must not block
        self.events += 1
        time, events = self.time + seconds, self._events
        task = current = getcurrent()
        if not events or time < events[0][0]:  # no other event is due earlier
            self.time = time
        else:
            self._sequence_number += 1
            tie = (self._random_numbers or self._draw_more()).pop()
            event = (time, tie, self._sequence_number, current)
            self.time, _, _, task = heappushpop(events, event)
        if self.events > self._livelock_check_at:
            self._check_livelock()
        if task is current:
            return
        if task:
            task.switch()
        else:
            self._start(task)

    def sleep_until(self, time: float) -> None:
        """Sleep until virtual time `time`, or just yield if it has passed."""
        self.sleep(max(0.0, time - self.time))

    def jittered(self, seconds: float) -> float:
        """Return a transfer time with the network's random jitter applied."""
        if self.network.jitter:
            seconds *= 1 + self.network.jitter * self.draw()
        return seconds

    def transfer(self, seconds: float) -> None:
        """Sleep for a transfer time with the network's random jitter applied."""
        self.sleep(self.jittered(seconds))

    def park(self, reason: str, wait_list: list[Task] | None = None) -> None:
        """Block the current greenlet until woken; add it to `wait_list`."""
        if wait_list is not None:
            wait_list.append(getcurrent())
        self._parked[getcurrent()] = reason
        self.yield_to_next()

    def wake(self, task: Task, delay: float = 0.0) -> None:
        """Reschedule a parked greenlet after a delay of `delay` seconds."""
        if self._parked.pop(task, None) is not None:
            self.schedule(self.time + delay, task)

    def rest(self, word: WordAddress, seconds: float) -> None:
        """Block until `word` changes, as if polling it every `seconds`."""
        self._rested_windows[word[0]] = None
        self.resting.setdefault(word, []).append((getcurrent(), seconds))
        self.park("waits for a lock")

    def notify_word_changed(self, window: int, rank: int, index: int) -> None:
        """Wake the waiters on a changed word, each within its poll interval."""
        # inlined `record_progress`
        self._livelock_check_at = self.events + self._spin_limit
        self._last_progress_at = self.time
        if self.resting:
            for task, seconds in self.resting.pop((window, rank, index), ()):
                self.wake(task, seconds * self.draw())

    def notify_helper_finished(self, rank: int) -> None:
        """Wake the greenlets that wait for a change of any word of `rank`."""
        for window in self._rested_windows:
            if (window, rank, ANY_WORD) in self.resting:
                self.notify_word_changed(window, rank, ANY_WORD)

    def in_call(self, rank: int) -> AbstractContextManager[None]:
        """Return a context in which `rank` is in an MPI call and makes RMA progress."""
        return (
            self._no_op_context if self._progress_is_automatic else _InCall(self, rank)
        )

    def serve_requests(self, rank: int) -> None:
        """Wake the greenlets that wait for `rank` to enter an MPI call."""
        for task in self.stalled.pop(rank, ()):
            self.wake(task)

    def await_call(self, rank: int, target: int) -> None:
        """Block `rank` inside an MPI call until `target` is inside one too."""
        if not self.in_calls[target]:
            with self.in_call(rank):
                waiting = self.stalled.setdefault(target, [])
                self.park(f"waits for RMA progress on rank {target}", waiting)

    def spawn(self, work: Callable[[], None]) -> greenlet:
        """Create a greenlet and schedule it at the current time."""
        task = greenlet(work, parent=self._hub)
        self.schedule(self.time, task)
        return task

    def spawn_helper(self, work: Callable[[], None]) -> greenlet:
        """Act like `spawn`, but reuse an idle greenlet, since a new one is costly."""
        if not self._idle_helpers:
            return self.spawn(partial(self._run_helper, [work]))
        task, inbox = self._idle_helpers.pop()
        inbox.append(work)
        self.schedule(self.time, task)
        return task

    def _run_helper(self, inbox: list[Callable[[], None]]) -> None:
        with np.errstate(all="ignore"):  # divergence shows in the loss
            while inbox:
                inbox.pop()()  # an exception here ends the whole simulation
                if not self.strict:  # strict mode identifies a thread by its greenlet
                    self._idle_helpers.append((getcurrent(), inbox))
                    self.yield_to_next()


class _InCall:
    """Context manager in which RMA operations that target a rank make progress."""

    def __init__(self, world: Scheduler, rank: int) -> None:
        self._world, self._rank = world, rank

    def __enter__(self) -> None:
        self._world.in_calls[self._rank] += 1
        self._world.serve_requests(self._rank)

    def __exit__(self, *_: object) -> None:
        self._world.in_calls[self._rank] -= 1


class VirtualMutex:
    """A virtual-time lock for greenlets; a thread lock would block all of them."""

    def __init__(self, world: Scheduler) -> None:
        self._world, self._held = world, False
        self._waiting: list[Task] = []

    def __enter__(self) -> None:
        while self._held:
            self._world.park("waits for a mutex", self._waiting)
        self._held = True

    def __exit__(self, *_: object) -> None:
        self._held = False
        if self._waiting:
            self._world.wake(self._waiting.pop(0))


class HelperGreenlet:
    """`base.BackgroundThread` as a greenlet of the same rank."""

    def __init__(self, world: Scheduler, rank: int) -> None:
        self._world, self._rank = world, rank
        self._running = False
        self._joiner: greenlet | None = None

    def start(self, work: Callable[[], None]) -> None:
        self._running = True

        def run() -> None:
            work()
            self._running = False
            self._world.notify_helper_finished(self._rank)
            if self._joiner is not None:
                self._world.wake(self._joiner)

        task = self._world.spawn_helper(run)
        if self._world.strict:
            self._world.unflushed.helpers[task] = self

    def join(self) -> None:
        if self._running:
            self._joiner = getcurrent()
            self._world.park("waits for its communication thread")
            self._joiner = None

    def check(self) -> None:
        """Do nothing; an error in any greenlet ends the simulation immediately."""

    def close(self) -> None:
        self._world.unflushed.check_exit(self, self._rank)

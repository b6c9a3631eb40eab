"""The batches of one block, from their draw by a loader to the step that uses them.

A loader draws batches ahead of their use, so drawn batches wait in a queue, and every
step takes the oldest. Weights, compute times and saved positions all follow the steps.
"""

import inspect
import sys
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from types import FrameType
from typing import TYPE_CHECKING, Protocol

from dsgd_bench.errors import LoopError
from dsgd_bench.pytorch import internals
from dsgd_bench.pytorch.balancing import loop_frames
from dsgd_bench.pytorch.balancing.epochs import Draw, Position
from dsgd_bench.pytorch.balancing.journal import UsedDraw

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

CHECKED_STEPS = 6
"""Steps that tell gradient accumulation from batches that are skipped at random."""

DrawBatch = Callable[[FrameType | None], list[int] | None]
"""Returns a pass's next batch or None, given the frame that requests it."""


class Division(Protocol):
    """A way to divide an epoch among the ranks.

    The argument `pending` holds this rank's draws that no step has used, oldest first.
    """

    @property
    def shares(self) -> tuple[int, ...]:
        """Each rank's current batch size."""

    def begin(self, start: Position, *, is_repeat: bool) -> None:
        """Begin a pass over the data, or repeat one in which no step was taken."""

    def draw(self, pending: Sequence[Draw]) -> Draw | None:
        """Return this rank's samples for a further step, or None at the pass's end."""

    def complete(self, draw: Draw, seconds: float, ahead: int) -> None:
        """Record a step that computed for `seconds`, with `ahead` draws pending."""

    def agree(self, fabric: "MpiFabric", pending: Sequence[Draw]) -> None:
        """Learn the other workers' progress, while all have paused; collective."""

    def position(self, pending: Sequence[Draw]) -> Position | None:
        """Return the position at the last `agree`, or None before the first pass."""

    def restart(self) -> None:
        """Forget all passes, after an `agree`."""

    def close(self) -> None:
        """Free all resources; collective."""


class Feed:
    """Matches the batches that a loader draws with the steps of the loop.

    A loader that has filled its queue requests one batch for each that it delivers, so
    the requests between two steps reveal the batches that the loop has skipped.
    Before the first step, `loop_frames` does so.

    Parameters
    ----------
    passes : int
        Batches in a step.

    Attributes
    ----------
    pending : deque of Draw
        The draws that no step has used yet.
    used : deque of UsedDraw
        The draws of the latest steps; none unless it is replaced by a longer one.
    """

    def __init__(self, division: Division, passes: int) -> None:
        self.division, self._passes = division, passes
        self.pending: deque[Draw] = deque()
        self.used: deque[UsedDraw] = deque(maxlen=0)
        self._batches: deque[list[int]] = deque()
        self._lock = threading.Lock()  # a loader may draw in a thread of its own
        self._stepping_thread = threading.current_thread()
        self._first_counts: list[int] = []
        self._depth, self._holds_batches = sys.maxsize, False
        self._returned_at = time.perf_counter()
        self._reset()

    def _reset(self) -> None:
        self.pending.clear()
        self._batches.clear()
        self._requests = self._surplus = 0
        self._is_counting = False
        self._deliveries = Counter[loop_frames.FrameKey | None]()
        self._skipped_first: list[Draw] = []
        self._end_pass()

    def _end_pass(self) -> None:
        self._pass: object = None
        self._requesters: set[object] = set()  # of the request that found the end
        self._is_exhausted = self._has_stepped = self._has_just_ended = False

    @property
    def has_advanced(self) -> bool:
        """Whether the current pass has had a step, or has no batch for this rank."""
        return self._has_stepped or (self._is_exhausted and not self.pending)

    @property
    def unused(self) -> Sequence[Draw]:
        """The `pending` draws, unless the loop has skipped them at the pass's end."""
        requests = self._requests + any(
            map(internals.has_loader_ended, self._requesters)
        )
        is_past = requests > len(self.pending) * self._passes
        is_over = self._is_counting and self._is_exhausted and is_past
        return () if is_over else self.pending

    @property
    def has_ended(self) -> bool:
        """Whether the loop has used or skipped all batches of the current pass."""
        return self._is_exhausted and not self.unused

    def continues(self, caller: FrameType | None) -> bool:
        """Return whether `caller` belongs to the loader that has ended the last pass.

        Such a loader runs on across epochs, and will deliver the batches in its queue.
        Any other one is new, and the batches of the previous one are lost with it.
        """
        return not self._requesters.isdisjoint(self._identify(caller))

    def _identify(self, caller: FrameType | None) -> Iterator[object]:
        """Yield the frames and the thread that can belong to a request's loader."""
        if threading.current_thread() is not self._stepping_thread:
            yield threading.current_thread()
        frame = caller
        while frame is not None:
            if frame is caller or frame.f_code.co_flags & inspect.CO_GENERATOR:
                yield frame
            frame = frame.f_back

    def begin(self, start: Position, *, continues: bool = False) -> DrawBatch:
        """Begin a pass, and return the function that draws its next batch."""
        with self._lock:
            is_repeat = self._pass is not None and not (self.has_advanced or continues)
            self.division.begin(start, is_repeat=is_repeat)
            if continues:
                self._keep_queue()
            else:
                self._reset()
            this = self._pass = object()
        if not self.pending:
            self._returned_at = time.perf_counter()
        return lambda caller: self._next_batch(this, caller)

    def _keep_queue(self) -> None:
        """End a pass, but keep the draws that its loader has yet to deliver."""
        if self._has_just_ended:  # the new pass answers the request that found the end
            self._requests = max(0, self._requests - 1)
        elif self._is_counting:  # an inner loader has run empty, and will fill up again
            queued = len(self.pending) - self._requests // self._passes
            if queued > 0 and self._requests:  # some ask once more when they are empty
                queued = len(self.pending) - (self._requests - 1) // self._passes
            self._depth = min(self._depth, max(0, queued))
            while len(self.pending) > self._depth:
                self.pending.popleft()
            self._is_counting = False
        self._end_pass()

    def restart(self) -> None:
        """Forget all passes, since a state has been loaded."""
        with self._lock:
            self.division.restart()
            self.used.clear()
            self._reset()

    def _next_batch(self, this: object, caller: FrameType | None) -> list[int] | None:
        with self._lock:
            if this is not self._pass:
                raise LoopError(
                    "an iteration over a BalancedSampler continues after another has "
                    "begun, a state was loaded, or the block has ended: iterate over "
                    "the loader anew, and use another sampler for other purposes"
                )
            self._requests += threading.current_thread() is self._stepping_thread
            if not self._is_counting:
                self._deliveries[loop_frames.receiving_loop(caller)] += 1
            self._has_just_ended = False
            if not (self._batches or self._is_exhausted):
                draw = self.division.draw(self.pending)
                self._is_exhausted = self._has_just_ended = draw is None
                if draw is not None:
                    self.pending.append(draw)
                    self._batches.extend(draw.batches)
            if self._batches:
                return self._batches.popleft()
            self._requesters = set(self._identify(caller))
            internals.observe_loader_end(caller)
            return None

    def expected_weight(self) -> float:
        """Return the weight of the next step."""
        return self.pending[0].weight if self.pending else 1.0

    def set_weight(self, weight: float) -> None:
        """Replace the weight of the next step, before its backward passes."""
        self.pending[0] = self.pending[0]._replace(weight=weight)

    @contextmanager
    def step(self) -> Iterator[Draw]:
        """Provide the draw of the step that the context takes, and time the loop."""
        seconds = time.perf_counter() - self._returned_at
        with self._lock:
            draw = self._take_draw()
        yield draw
        with self._lock:
            self.used.append(UsedDraw.of(self.pending.popleft()))
            self.division.complete(draw, seconds, len(self.pending))
        self._returned_at = time.perf_counter()

    def _take_draw(self) -> Draw:
        if self._is_counting:
            self._check_accumulation(self._requests)
            self._surplus += max(0, self._requests - self._passes)
        skipped, self._surplus = divmod(self._surplus, self._passes)
        for _ in range(min(skipped, len(self.pending) - 1)):
            self.pending.popleft()
        if not self._is_counting:
            self._drop_first_batches()
        if self._is_exhausted and self._skipped_first and not self.pending:
            self._holds_batches = True  # so the loop has not skipped them after all
            self.pending.append(self._skipped_first.pop())
        if len(self.pending) <= bool(self._batches):
            raise self._missing_batches_error()
        self._has_stepped = self._is_counting = True
        self._stepping_thread, self._requests = threading.current_thread(), 0
        self._has_just_ended = False
        return self.pending[0]

    def _drop_first_batches(self) -> None:
        """Drop the draws that the loop has skipped before its first step."""
        delivered = sum(self._deliveries[x] for x in loop_frames.running_functions())
        self._deliveries.clear()
        skipped = delivered // self._passes - 1
        if skipped < len(self.pending) and not self._holds_batches:
            self._skipped_first = [self.pending.popleft() for _ in range(skipped)]

    def _missing_batches_error(self) -> LoopError:
        if self._pass is None:
            remedy = (
                "pass it to the DataLoader as batch_sampler, and fetch the first batch "
                "inside the block, after any load_state_dict()"
            )
        elif self._is_exhausted and not self.pending:
            remedy = (
                "its epoch has ended, so take no further step, or iterate over the "
                "loader anew; itertools.cycle only repeats the old batches"
            )
        else:
            remedy = "take one step for every accumulation_steps batches"
        new = f"fewer than {self._passes} new batches"
        return LoopError(
            f"step() follows {new if self._passes > 1 else 'no new batch'} of the "
            f"BalancedSampler: {remedy}"
        )

    def _check_accumulation(self, batches: int) -> None:
        """Raise `LoopError` if the first steps all have the same surplus of batches."""
        counts = self._first_counts
        if len(counts) < CHECKED_STEPS:
            counts.append(batches)
            if counts.count(batches) == CHECKED_STEPS and batches > self._passes:
                raise LoopError(
                    f"the loop takes {batches} batches per step, but its "
                    f"BalancedSampler has accumulation_steps={self._passes}: pass "
                    f"accumulation_steps={batches}"
                )

    def exclude(self, seconds: float) -> None:
        """Leave a wait for other ranks out of this step's compute time."""
        self._returned_at += seconds

    @contextmanager
    def untimed(self) -> Iterator[None]:
        """Leave this context out of the step's compute time."""
        seconds = time.perf_counter() - self._returned_at
        yield
        self._returned_at = time.perf_counter() - seconds

    def close(self) -> None:
        """End the current pass, and close the division; collective."""
        self._reset()
        self.division.close()

"""Asynchronous load balancing: workers claim batches from an RMA counter.

Every pass over the data has a counter of its own, so a worker begins the next epoch
while a slower one still computes its last batch. Batch i of a pass belongs to worker i,
so that every worker takes a step in every epoch; the counter hands out the others.
"""

import sys
from collections import deque
from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import TYPE_CHECKING, NamedTuple, cast

from dsgd_bench.errors import LoopError
from dsgd_bench.fabric.base import T
from dsgd_bench.pytorch.balancing.epochs import (
    Batching,
    Draw,
    EpochPlan,
    Position,
    equal_shares,
)
from dsgd_bench.pytorch.job import world

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

COUNTERS_PER_WORKER = 2**16
"""Counters in each worker's window; the passes of a block use the workers in turn."""

WITHDRAWAL = 2**40
"""A counter holds the claims below this unit, and the withdrawn workers above it."""

SLOW_FACTOR = 1.25
"""Step time, relative to the mean, from which a worker withdraws before the end."""

RECENT_CLAIMS = 4
"""Number of a worker's latest claims from which it estimates its relative speed."""


class _Progress(NamedTuple):
    """What one worker knows of a block's passes.

    Attributes
    ----------
    starts : list of Position
        The start of each pass that it has begun.
    claimed : list of int
        For each of them, the number of the batch after its last claim.
    unused : list of tuple
        The pass and the number of each batch that it holds.
    ahead : int
        Number of its latest passes that only its loader has reached.
    """

    starts: list[Position]
    claimed: list[int]
    unused: list[tuple[int, int]]
    ahead: int = 0


class BatchCounter:
    """One worker's claims; the constructor and `close` are collective.

    Parameters
    ----------
    fabric : MpiFabric
        The fabric of all workers' ranks.
    group : int
        Ranks per worker, of which only the first one claims.
    """

    def __init__(self, fabric: "MpiFabric", group: int) -> None:
        self._fabric, self._group = fabric, group
        self.worker, self.workers = fabric.rank // group, fabric.size // group
        self._words = fabric.words(COUNTERS_PER_WORKER)
        self._claims_ahead = fabric.node_ranks < fabric.size  # hides the round trip
        self._request: Callable[[], int | None] | None = None
        self._recent: deque[int] = deque(maxlen=RECENT_CLAIMS)
        self.held: deque[int] = deque()
        self.claimed, self._counter, self._has_withdrawn = 0, (0, 0), False

    def begin(self, number: int) -> None:
        """Turn to the counter of pass `number`."""
        self.settle()
        index, worker = divmod(number, self.workers)
        if index >= COUNTERS_PER_WORKER:
            raise LoopError(
                f"a DistributedOptimizer block on {self.workers} workers can run "
                f"{number} epochs of a BalancedSampler: continue in another block"
            )
        self._counter, self._has_withdrawn = (worker * self._group, index), False
        self.claimed, self.held = self.workers, deque([self.worker])
        self._recent.clear()

    def take(self, batches: int, backlog: int) -> int | None:
        """Return one of `batches`, or None; `backlog` earlier ones await their step."""
        self.settle()
        if not self.held:
            self._claim(batches, backlog + 1)
            self.settle()
        if not self.held or self.held[0] >= batches:
            return None
        number = self.held.popleft()
        if self._claims_ahead and not self.held:
            self._claim(batches, backlog + 2)
        return number

    def _claim(self, batches: int, backlog: int) -> None:
        if not self._has_withdrawn and self._would_end_last(batches, backlog):
            withdrawn = self._words.add(WITHDRAWAL, *self._counter) // WITHDRAWAL
            self._has_withdrawn = withdrawn < self.workers - 1  # the last one must stay
        if not self._has_withdrawn:
            self._request = self._words.adding(1, *self._counter)

    def _would_end_last(self, batches: int, backlog: int) -> bool:
        """Return whether the others would end the epoch before this worker's backlog.

        The distance between two claims is its step time, counted in everyone's steps.
        """
        if len(self._recent) < RECENT_CLAIMS:
            return False
        step = min(later - earlier for earlier, later in pairwise(self._recent))
        left = batches - self._recent[-1] - step
        is_slow = step > SLOW_FACTOR * self.workers
        return is_slow and left < backlog * (step - self.workers)

    def settle(self) -> None:
        """Wait for the claim in flight, which `held` then contains."""
        if self._request is not None:
            self._fabric.until(self._receive)

    def _receive(self) -> bool:
        if self._request is None or (count := self._request()) is None:
            return False
        self._request, self.claimed = None, self.workers + count % WITHDRAWAL
        self.held.append(self.claimed - 1)
        self._recent.append(self.claimed - 1)
        return True

    def close(self) -> None:
        """Free the window."""
        self.settle()
        self._fabric.barrier()
        self._words.free()


class ClaimedBatches:
    """`feed.Division` in which a worker claims a batch, and its ranks divide it.

    Parameters
    ----------
    batching : Batching
        The batches of one worker's step.
    fabric : MpiFabric
        The fabric of all workers' ranks; the constructor is collective.

    Attributes
    ----------
    max_steps : int
        Global steps, of one batch per worker, after which an epoch is cut short.
    """

    def __init__(self, batching: Batching, fabric: "MpiFabric") -> None:
        self._batching = batching
        self._worker = fabric.partition(fabric.rank // batching.ranks)
        self._counter = BatchCounter(fabric, batching.ranks)
        self.shares = (batching.batch_size,) * fabric.size
        self._plan: EpochPlan | None = None
        self._own = _Progress([], [], [])
        self._all: list[_Progress] = []
        self._taken: list[int] = []
        self._earlier_passes = self._earlier_batches = 0
        self.max_steps = sys.maxsize

    def begin(self, start: Position, *, is_repeat: bool) -> None:
        own, counter = self._own, self._counter
        self._plan = EpochPlan(self._batching, start, len(own.starts) - is_repeat)
        self._earlier_batches = max(0, self._batching.batches - len(self._plan))
        if is_repeat:
            own.starts[-1] = start
            counter.held.extendleft(reversed(self._taken))
        else:
            self._note_claims()
            counter.begin(self._earlier_passes + len(own.starts))
            own.starts.append(start)
            own.claimed.append(0)
        self._taken.clear()

    @property
    def has_idle_workers(self) -> bool:
        """Whether the current pass has fewer batches than there are workers."""
        return len(self._plan or ()) < self._counter.workers

    def _note_claims(self) -> None:
        self._counter.settle()
        if self._own.claimed:
            self._own.claimed[-1] = self._counter.claimed

    def draw(self, pending: Sequence[Draw]) -> Draw | None:
        plan, worker, number = self._plan, self._worker, None
        if plan is not None and worker.rank == 0:
            workers = self._counter.workers
            limit = max(workers, self.max_steps * workers - self._earlier_batches)
            number = self._counter.take(min(limit, len(plan)), len(pending))
        number = self._leader_value(number, "drew a batch from its BalancedSampler")
        if plan is None or number is None:
            return None
        self._taken.append(number)
        shares = equal_shares(len(plan.batch(number)), worker.size)
        return plan.draw(number, shares, worker.rank)

    def next_global_step(self, pending: Sequence[Draw]) -> int:
        """Return the global step of the epoch to which this worker's next one belongs.

        It follows from the latest claim, since a slow worker's oldest is far behind.
        """
        latest = (self._earlier_batches + pending[-1].number) // self._counter.workers
        return latest - (len(pending) - 1)

    def _leader_value(self, value: T, call: str) -> T:
        if self._worker.size == 1:
            return value
        with world.reported_if_overdue(call):
            return cast(T, self._worker.gather(value)[0])

    def complete(self, draw: Draw, seconds: float, ahead: int) -> None:
        del draw, seconds, ahead  # a worker's speed shows in its claims
        self._taken.clear()

    def agree(self, fabric: "MpiFabric", pending: Sequence[Draw]) -> None:
        self._note_claims()
        latest = len(self._own.starts) - 1
        unused = [(draw.plan.index, draw.number) for draw in pending]
        unused += [(latest, number) for number in self._counter.held]
        ahead = latest - pending[0].plan.index if pending else 0
        gathered = fabric.gather(self._own._replace(unused=unused, ahead=ahead))
        self._all = gathered[: self._counter.workers]

    def position(self, pending: Sequence[Draw]) -> Position | None:
        del pending  # `agree` has sent them
        position = self._merge() if self._worker.rank == 0 else None
        return self._leader_value(position, "saved the position of its sampler")

    def _merge(self) -> Position | None:
        """Return the position in the latest pass, which carries what others lack."""
        starts = max((each.starts for each in self._all), key=len, default=[])
        reached = [len(each.starts) - each.ahead for each in self._all] or [0]
        carried: list[int] = []
        for number in range(max(min(reached) - 1, 0), max(reached)):
            plan = EpochPlan(self._batching, starts[number])
            unused, claimed = self._unused(number)
            is_latest = number == max(reached) - 1
            for batch in [*unused, *range(claimed, 0 if is_latest else len(plan))]:
                carried += plan.batch(batch) if batch < len(plan) else []
            if is_latest:
                return plan.position(claimed, carried)
        return None

    def _unused(self, number: int) -> tuple[list[int], int]:
        """Return the batches of a pass that workers hold, and the first free one."""
        unused, claimed = [], 0
        for worker, each in enumerate(self._all):
            if len(each.starts) <= number:
                unused.append(worker)
                continue
            claimed = max(claimed, each.claimed[number])
            unused += [batch for index, batch in each.unused if index == number]
        return sorted(unused), claimed

    def restart(self) -> None:
        self._earlier_passes += max((len(each.starts) for each in self._all), default=0)
        self._plan, self._own, self._all = None, _Progress([], [], []), []

    def close(self) -> None:
        self._counter.close()
        self._worker.close()

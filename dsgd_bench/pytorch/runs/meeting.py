"""The meeting of a block's workers in a pause, unless one can never arrive."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

import numpy as np

from dsgd_bench.errors import LoopError
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.pytorch.behavior import Behavior
from dsgd_bench.pytorch.driver.control import StepCounts
from dsgd_bench.pytorch.job import world
from dsgd_bench.pytorch.job.calls import Call, check_same_call, mismatch_error
from dsgd_bench.pytorch.job.world import Contribution
from dsgd_bench.pytorch.settings import LoopSettings

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

MIN_POLL_SECONDS, MAX_POLL_SECONDS, POLL_FRACTION = 1e-4, 5e-3, 0.02
"""A waiting worker sleeps for a fraction of the time that it has already waited."""


@dataclass(frozen=True)
class Vote:
    """What a rank tells the others in a pause."""

    purpose: Call
    steps: int = 0
    in_step: bool = False
    values: tuple[Contribution, ...] = ()


class Meeting:
    """Brings the workers of a block together; the constructor is collective.

    Parameters
    ----------
    mpi, fabric
        The fabric of all the block's ranks, without and with its transport.
    workers : int
        Number of ranks that take steps.
    """

    def __init__(
        self, mpi: "MpiFabric", fabric: Fabric, workers: int, settings: LoopSettings
    ) -> None:
        self._fabric, self._settings = fabric, settings
        self._behavior = Behavior.of(settings)
        self._workers = mpi.split(range(workers))
        self._worker_count, self._shared_calls = workers, set[Call]()
        self.counts = StepCounts(fabric, workers)

    def gather(self, value: object) -> list[Any]:
        """Return the values of all workers, which must be about to call this too."""
        return [] if self._workers is None else self._workers.gather(value)

    def match(self, votes: list[Vote]) -> list[Vote]:
        """Return the votes of a pause, in which every rank makes one call or none.

        A server runs ahead of the workers' loop. Until they reach its call, it takes
        part in their pauses like a rank that has finished.

        Raises
        ------
        LoopError
            If two workers make different calls.
        """
        group, workers = self._settings.ranks_per_worker, votes[: self._worker_count]
        calls = {
            index * group: vote.purpose
            for index, vote in enumerate(workers)
            if vote.purpose is not Call.FINISH
        }
        if not calls:
            return votes
        first = min(calls)
        check_same_call(calls, first)
        if len(calls) > 1:
            self._shared_calls.add(calls[first])
        elif first == world.get_rank():
            self._warn_of_lone_call(workers[first // group], workers)
        return [
            vote if vote.purpose is calls[first] else replace(vote, purpose=Call.FINISH)
            for vote in votes
        ]

    def _warn_of_lone_call(self, own: Vote, workers: list[Vote]) -> None:
        have_passed = any(vote.steps > own.steps for vote in workers)
        if have_passed and own.purpose not in self._shared_calls:
            world.warn_once(
                f"only rank {world.get_rank()} {own.purpose}, so it has waited until "
                "the other ranks left the block: make this collective call on all ranks"
            )

    def is_any(self, flag: bool) -> bool:
        """Return whether any worker has passed True, with a single all-reduce."""
        flags, entered = np.array([float(flag)]), self._fabric.now()
        if self._workers is not None:
            with self._workers.averaging(flags):
                pass
        self._fabric.ledger.met(entered, self._fabric.now())
        return bool(flags[0])

    def wait_for_workers(
        self, purpose: Call, steps: int, relay: Callable[[], bool]
    ) -> bool:
        """Wait until all workers have paused; return whether they may `gather` now.

        `relay` takes a step without a gradient if one is due, and says whether it did.

        Raises
        ------
        LoopError
            If another worker can never reach this pause.
        """
        if self._workers is None:
            return False
        counts, behavior, fabric = self.counts, self._behavior, self._fabric
        counts.count_pause()
        is_idle = purpose is Call.FINISH and not steps
        may_wait, started = not behavior.must_close_to_wait, fabric.now()
        while True:
            if may_wait:
                is_over = counts.have_all_paused()
            else:
                is_over = not is_idle or counts.has_next_paused()
            if (behavior.in_lockstep or is_idle) and counts.is_next_ahead():
                raise self._uneven_steps_error(purpose, steps, is_idle)
            if is_over:  # a worker that still relays may need this one to close first
                return may_wait and not behavior.relays
            self._check_other_blocks(purpose)
            if not (behavior.relays and relay()):
                seconds = POLL_FRACTION * (fabric.now() - started)
                fabric.pause(min(max(seconds, MIN_POLL_SECONDS), MAX_POLL_SECONDS))

    def _mismatch(self, own: str, other: str, remedy: str) -> LoopError:
        """Return the error for the calls of this worker and the one that it watches."""
        group = self._settings.ranks_per_worker
        rank, next_rank = self._fabric.rank * group, self.counts.next_rank * group
        return mismatch_error((rank, own), (next_rank, other), remedy)

    def is_awaited(self) -> bool:
        """Return whether the next worker waits for this one, in a step or a pause."""
        is_ahead = self._behavior.can_wait_in_step and self.counts.is_next_ahead()
        return is_ahead or self.counts.is_next_waiting()

    def _check_other_blocks(self, purpose: Call) -> None:
        for block in world.open_blocks():
            is_awaited = block.watch.is_awaited
            is_elsewhere = is_awaited != self.is_awaited and is_awaited()
            if is_elsewhere and not self.counts.have_all_paused():
                raise self._mismatch(
                    purpose,
                    f"waits for it in another block, which runs {block.algorithm}",
                    "give all ranks equally many steps, and make the calls in the same "
                    "order",
                )

    def _uneven_steps_error(
        self, purpose: Call, steps: int, is_idle: bool
    ) -> LoopError:
        if is_idle:
            remedy = "give every rank at least one batch, or use fewer ranks"
            return self._mismatch(f"{purpose} without a step", "trains", remedy)
        remedy = "make this call on all ranks, after the same step"
        if purpose is Call.FINISH:
            remedy = (
                "give all ranks equally many batches, as DistributedSampler does, or "
                "use an asynchronous algorithm such as adpsgd"
            )
        other = f"takes more, and {self._settings.spec.kind} is synchronous"
        return self._mismatch(f"{purpose} after {steps} steps", other, remedy)

    def close(self) -> None:
        """Free the control words; collective."""
        self.counts.close()
        if self._workers is not None:
            self._workers.close()

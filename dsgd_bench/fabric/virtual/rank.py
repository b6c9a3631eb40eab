"""A simulated rank and its participation in collectives."""

from typing import Any

from dsgd_bench.errors import FabricError
from dsgd_bench.fabric.step_timers import StepTimers
from dsgd_bench.fabric.virtual.scheduler import CollectiveState, Scheduler


class VirtualRank:
    """The per-rank state that windows and messages need; base of `VirtualFabric`."""

    ledger: StepTimers

    def __init__(self, world: Scheduler, rank: int) -> None:
        self.world = world
        self.rank, self.size = rank, world.size
        self._collective_count = 0
        self._transfer_ends_at = 0.0

    def enter_collective(self, description: str, value: object) -> CollectiveState:
        """Enter this rank's next collective without waiting for it."""
        world, index = self.world, self._collective_count
        self._collective_count += 1
        state = world.collectives.setdefault(
            index, CollectiveState(description, self.rank)
        )
        if state.description != description:
            raise FabricError(
                f"collective {index} is {state.description} on rank {state.first_rank} "
                f"but {description} on rank {self.rank}: all ranks must call the same "
                "collectives in the same order"
            )
        state.values[self.rank] = value
        if len(state.values) == self.size:
            del world.collectives[index]
            state.complete_at = world.time
            world.record_progress()
            for task in state.waiting:
                world.wake(task)
        return state

    def finish_collective(
        self, state: CollectiveState, seconds: float = 0.0, latency: float = 0.0
    ) -> dict[int, Any]:
        """Wait for all ranks to enter `state` and for its transfer to complete.

        The transfer occupies the network for `seconds`, after this rank's earlier
        collectives. `latency` is added without occupying the network.
        """
        world = self.world
        with world.in_call(self.rank):
            ready_at = self.wait_for_all(state)
            if seconds:
                ready_at = max(ready_at, self._transfer_ends_at) + seconds
                self._transfer_ends_at = ready_at
            world.sleep_until(ready_at + latency)
        return state.values

    def wait_for_all(self, state: CollectiveState) -> float:
        """Wait for all ranks to enter `state`; return the last arrival time."""
        if state.complete_at is None:
            self.world.park(f"waits in {state.description}", state.waiting)
        return state.complete_at or 0.0

    def barrier(self) -> None:
        """Wait for all ranks."""
        self.finish_collective(self.enter_collective("barrier", None))

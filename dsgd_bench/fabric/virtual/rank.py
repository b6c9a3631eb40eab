"""A simulated rank and its participation in collectives."""

from typing import Any

from dsgd_bench.errors import FabricError
from dsgd_bench.fabric.virtual.scheduler import Meeting, Schedule


class VirtualRank:
    """The per-rank state that windows and messages need; base of `VirtualFabric`."""

    def __init__(self, world: Schedule, rank: int) -> None:
        self.world = world
        self.rank, self.size = rank, world.size
        self._meetings = 0
        self._carrying_until = 0.0

    def meet(self, what: str, value: object) -> Meeting:
        """Enter this rank's next collective without waiting for it."""
        world, number = self.world, self._meetings
        self._meetings += 1
        meeting = world.meetings.setdefault(number, Meeting(what, self.rank))
        if meeting.what != what:
            raise FabricError(
                f"collective {number} is {meeting.what} on rank {meeting.first} but "
                f"{what} on rank {self.rank}: all ranks must call the same "
                "collectives in the same order"
            )
        meeting.values[self.rank] = value
        if len(meeting.values) == self.size:
            del world.meetings[number]
            meeting.complete_at = world.time
            world.alive()
            for glet in meeting.waiting:
                world.wake(glet)
        return meeting

    def finish(
        self, meeting: Meeting, seconds: float = 0.0, latency: float = 0.0
    ) -> dict[int, Any]:
        """Wait for all ranks to enter `meeting` and for its transfer to complete.

        The transfer occupies the network for `seconds`, after this rank's earlier
        collectives. `latency` is added without occupying the network.
        """
        world = self.world
        with world.in_call(self.rank):
            ready_at = self.all_there(meeting)
            if seconds:
                ready_at = max(ready_at, self._carrying_until) + seconds
                self._carrying_until = ready_at
            world.sleep_until(ready_at + latency)
        return meeting.values

    def all_there(self, meeting: Meeting) -> float:
        """Wait for all ranks to enter `meeting`; return the last arrival time."""
        if meeting.complete_at is None:
            self.world.park(f"waits in {meeting.what}", meeting.waiting)
        return meeting.complete_at or 0.0

    def barrier(self) -> None:
        """Wait for all ranks."""
        self.finish(self.meet("barrier", None))

"""Simulated notifications, whose timed waits need no polling events."""

from functools import partial
from heapq import heappop, heappush

from dsgd_bench.fabric.base import WORD_BYTES
from dsgd_bench.fabric.virtual.flows import completion_time
from dsgd_bench.fabric.virtual.message_matching import Task
from dsgd_bench.fabric.virtual.rank import VirtualRank


class VirtualNotifications:
    """`base.Notifications` in virtual time; creating one is collective."""

    def __init__(self, fabric: VirtualRank) -> None:
        self._fabric, self._world = fabric, fabric.world
        self._queue: list[tuple[float, int, int]] = []  # arrival time, source, value
        self._waiting: list[Task] = []
        self._peers = fabric.finish_collective(
            fabric.enter_collective("notification setup", self)
        )

    def send(self, value: int, rank: int) -> None:
        world, source = self._world, self._fabric.rank
        arrival = completion_time(
            world.network.message(source, rank, WORD_BYTES, world.time)[1]
        )
        if world.strict:
            arrival = world.time + world.jittered(arrival - world.time)
        peer = self._peers[rank]
        heappush(peer._queue, (arrival, source, value))
        peer._wake(peer._waiting)

    def receive(self, timeout: float) -> tuple[int, int] | None:
        world, queue = self._world, self._queue
        deadline = world.time + timeout
        while not (queue and queue[0][0] <= world.time):
            if world.time >= deadline:
                return None
            self._park_until(min(deadline, queue[0][0]) if queue else deadline)
        _, source, value = heappop(queue)
        return source, value

    def _park_until(self, time: float) -> None:
        """Wait until `time`, or until a notification is sent to this rank."""
        # The scheduler cannot cancel a timer. Each wait has a list of its own, which
        # is empty by the time an obsolete timer fires.
        self._waiting = waiting = list[Task]()
        self._world.spawn(partial(self._time_out, time, waiting))
        self._world.park("waits for a notification", waiting)

    def _time_out(self, time: float, waiting: list[Task]) -> None:
        self._world.sleep_until(time)
        self._wake(waiting)

    def _wake(self, waiting: list[Task]) -> None:
        while waiting:
            self._world.wake(waiting.pop())

    def close(self) -> None:
        self._fabric.barrier()

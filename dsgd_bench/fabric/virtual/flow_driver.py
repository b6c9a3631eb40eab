"""Integration of the flow model with the discrete-event scheduler."""

from collections.abc import Sequence
from heapq import heappop, heappush
from math import inf

from dsgd_bench.fabric.virtual.flows import Flow, FlowAllocator, Link
from dsgd_bench.fabric.virtual.message_matching import Task
from dsgd_bench.fabric.virtual.scheduler import Scheduler


class FlowDriver:
    """Advances a simulation's flows and wakes the greenlets that wait for them."""

    def __init__(self, world: Scheduler) -> None:
        self._world = world
        self._flows = FlowAllocator()
        self._waiting: dict[Flow, list[Task]] = {}
        self._wake_times: list[float] = []  # scheduled wake-up times of `_task`
        self._task: Task | None = None

    def send(self, links: Sequence[Link], size: float, at: float) -> Flow:
        """Start a flow of `size` bytes over `links`, now or later, and return it."""
        flow = self._flows.start(links, size, max(at, self._world.time))
        self._schedule_next_event()
        return flow

    def end(self, flow: Flow) -> float:
        """Wait until a flow has ended and return its end time."""
        if flow.ended == inf:
            self._world.park("waits for a transfer", self._waiting.setdefault(flow, []))
        return flow.ended

    def _schedule_next_event(self) -> None:
        """Schedule the driver's greenlet for the next flow event."""
        time = self._flows.next
        if time == inf or (self._wake_times and self._wake_times[0] <= time):
            return
        if self._task is None:
            self._task = self._world.spawn(self._run)
            heappush(self._wake_times, self._world.time)
            return
        heappush(self._wake_times, time)
        self._world.schedule(time, self._task)

    def _run(self) -> None:
        world = self._world
        while True:
            heappop(self._wake_times)
            for flow in self._flows.advance(world.time):
                world.record_progress()
                for task in self._waiting.pop(flow, ()):
                    world.wake(task)
            self._schedule_next_event()
            world.yield_to_next()

"""Max-min fair bandwidth allocation for concurrent flows over shared links.

Each message is a flow of bytes. Rates are max-min fair: no flow can speed up without
slowing a flow with an equal or lower rate (D. Bertsekas and R. Gallager, "Data
Networks", 2nd edition, section 6.5.2). This approximates long-lived TCP connections.
When a flow starts or ends, only the rates of flows that are connected to it through
shared links, directly or indirectly, can change.

This module is independent of ranks and the scheduler. The caller (see `carrier`) reads
the time of the next event from `Flows` and calls `advance` at that time.
"""

from collections.abc import Callable, Iterable, Sequence
from heapq import heapify, heappop, heappush, heapreplace
from math import inf
from typing import TypeAlias

Changing: TypeAlias = Callable[[float], tuple[float, float]]
"""Maps a time to the available fraction of a link's bandwidth and its expiry time."""


class Link:
    """A capacity shared by flows: one direction of a link, or a NIC's duplex limit.

    Attributes
    ----------
    rate : float
        Bandwidth in bytes per second.
    crowded : float
        Fraction of the bandwidth that remains when several messages contend.
    changing : callable, optional
        The available fraction of the bandwidth as a function of time.
    flows : dict of Flow to int
        Active flows in order of their start, each with its number of messages.
    messages : int
        Total number of messages in the active flows.
    looked_at : float
        Time of the scheduled event for the next bandwidth change.
    carried : float
        Total bytes of the completed flows.
    room, waiting : float, int
        During allocation, the remaining bandwidth and the messages without a rate yet.
    """

    def __init__(
        self, rate: float, crowded: float = 1.0, changing: Changing | None = None
    ) -> None:
        self.rate, self.crowded, self.changing = rate, crowded, changing
        self.flows: dict[Flow, int] = {}
        self.looked_at = -inf
        self.carried = self.room = 0.0
        self.messages = self.waiting = 0

    def capacity(self, messages: int) -> float:
        """Return the total bytes per second available to concurrent `messages`."""
        return self.rate if messages < 2 else self.rate * self.crowded

    def passed(self, now: float) -> float:
        """Return the bytes that have crossed the link up to `now`."""
        passed = self.carried
        for flow, count in self.flows.items():
            passed += count * (flow.size - flow.left + flow.rate * (now - flow.since))
        return passed


class Flow:
    """A transfer of one message, or of several equal-sized messages in lockstep.

    Attributes
    ----------
    links : dict of Link to int
        The links crossed, each with its message count. With none, the flow is instant.
    size, left : float
        Bytes per message, and the bytes that remained at the time `since`.
    rate : float
        Bytes per second from the time `since`.
    ended : float
        Completion time; infinity until the flow ends.
    number, shared : int
        Sequence numbers of its next event and of the allocation that set its rate.
    then : Flow or None
        The flow that starts when this one ends.
    """

    def __init__(self, links: dict[Link, int], size: float) -> None:
        self.links = links
        self.size = self.left = size
        self.since, self.rate, self.ended = 0.0, 0.0, inf
        self.number = self.shared = 0
        self.then: Flow | None = None


class Passage:
    """An in-flight operation whose completion time is known only when its flows end.

    Attributes
    ----------
    flows : tuple of Flow
        The flows that must end.
    wait : callable
        Blocks until a flow has ended and returns its end time.
    after : float
        Seconds from the end of the last flow to the completion of the operation.
    least : float
        Earliest possible completion time.
    """

    def __init__(
        self,
        flows: tuple[Flow, ...],
        wait: Callable[[Flow], float],
        after: float = 0.0,
        least: float = 0.0,
    ) -> None:
        self.flows, self.wait, self.after, self.least = flows, wait, after, least

    def end(self) -> float:
        """Wait for all flows and return the operation's completion time."""
        return max(max(map(self.wait, self.flows)) + self.after, self.least)


When: TypeAlias = float | Passage
"""A completion time, or a `Passage` that yields one when waited for."""


def moment(when: When | None) -> float:
    """Return the completion time of an operation, blocking until it is known."""
    return when.end() if isinstance(when, Passage) else when or 0.0


class Flows:
    """The active flows and the queue of their events."""

    def __init__(self) -> None:
        self._events: list[tuple[float, int, Flow | Link]] = []
        self._number = self._sharings = 0
        self._busy = 0  # number of links with active flows

    @property
    def next(self) -> float:
        """The time of the next event, or infinity if there is none."""
        return self._events[0][0] if self._events else inf

    def start(self, links: Sequence[Link], size: float, at: float) -> Flow:
        """Start a flow of `size` bytes over `links` at time `at`, now or later."""
        flow = Flow(dict.fromkeys(links, 1), size)
        self._expect(at, flow)
        return flow

    def advance(self, now: float) -> list[Flow]:
        """Process events up to `now` and return the flows that ended, in order."""
        ended = []
        events = self._events
        while events and (time := events[0][0]) <= now:
            changed: dict[Link, int] = {}
            while events and events[0][0] <= time:
                _, number, due = heappop(events)
                if isinstance(due, Link):
                    changed[due] = 0
                elif number == due.number:  # otherwise a rate change made it obsolete
                    changed.update(due.links)
                    if self._started_or_over(due, time):
                        ended.append(due)
            self._share(changed, time)
        return ended

    def _expect(self, time: float, due: Flow | Link) -> None:
        self._number += 1
        if isinstance(due, Flow):
            due.number = self._number
        heappush(self._events, (time, self._number, due))

    def _started_or_over(self, flow: Flow, now: float) -> bool:
        """Activate a new flow or remove an active one; return whether it ended."""
        if flow.rate == 0.0 and flow.links:
            for link, count in flow.links.items():
                self._busy += not link.flows
                link.flows[flow] = count
                link.messages += count
            return False
        for link, count in flow.links.items():
            del link.flows[flow]
            link.messages -= count
            link.carried += count * flow.size
            self._busy -= not link.flows
        flow.left, flow.ended = 0.0, now
        if flow.then is not None:
            self._expect(now, flow.then)
        return True

    def _share(self, changed: Iterable[Link], now: float) -> None:
        """Recompute the rates of all flows affected by a change on these links."""
        parts: list[tuple[float, int, Link]] = []
        for link in _connected(changed, self._busy):
            link.waiting = link.messages
            link.room = link.capacity(link.messages)
            if link.changing is not None:
                left, until = link.changing(now)
                link.room *= left
                if link.looked_at != until:
                    link.looked_at = until
                    self._expect(until, link)
            parts.append((link.room / link.waiting, len(parts), link))
        self._fill(parts, now)

    def _fill(self, parts: list[tuple[float, int, Link]], now: float) -> None:
        """Assign max-min fair rates by progressive filling.

        The link with the smallest fair share gives that rate to each of its flows.
        Their usage is subtracted from their other links, and the process repeats.
        `parts` holds each link's fair share. Shares never decrease, so a stale heap
        entry is merely examined early and then updated.
        """
        self._sharings += 1
        heapify(parts)
        while parts:
            part, k, link = parts[0]
            if not link.waiting:
                heappop(parts)
            elif link.room / link.waiting > part:
                heapreplace(parts, (link.room / link.waiting, k, link))
            else:
                for flow in link.flows:
                    if flow.shared != self._sharings:
                        self._give(flow, part, now)

    def _give(self, flow: Flow, rate: float, now: float) -> None:
        flow.shared = self._sharings
        for link, count in flow.links.items():
            link.room -= count * rate
            link.waiting -= count
        if rate != flow.rate:
            flow.left -= flow.rate * (now - flow.since)
            flow.since, flow.rate = now, rate
            self._expect(now + max(flow.left, 0.0) / rate, flow)


def _connected(links: Iterable[Link], busy: int) -> list[Link]:
    """Return the active links that are connected to `links` through flows.

    The search stops once all `busy` links have been found, which avoids visiting
    thousands of flows under all-to-all traffic.
    """
    due = [link for link in links if link.flows]
    found = dict.fromkeys(due)
    left = busy - len(due)
    while due and left:
        for flow in due.pop().flows:
            for link in flow.links:
                if link not in found:
                    found[link] = None
                    due.append(link)
                    left -= 1
    return list(found)

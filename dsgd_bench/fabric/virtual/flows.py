"""Messages that share links side by side: each gets its fair part of every link.

A message is a flow of bytes with a rate. Rates are max-min fair: no flow can be faster
without slowing down one that is no faster than it (D. Bertsekas and R. Gallager, "Data
Networks", 2nd edition, section 6.5.2). Long TCP connections behave nearly so. A flow
that starts or ends changes the rates of those that it shares links with, of those that
share links with these, and so on, and of no others.

Nothing here knows ranks or virtual time, see `carrier`: who uses `Flows` asks when
something is due next, and lets it `advance` then.
"""

from collections.abc import Callable, Iterable, Sequence
from heapq import heapify, heappop, heappush, heapreplace
from math import inf
from typing import TypeAlias

Changing: TypeAlias = Callable[[float], tuple[float, float]]
"""Takes a moment; returns the share of a link's rate that is left, and until when."""


class Link:
    """What flows share: one direction of a cable, or the port behind both.

    Attributes
    ----------
    rate : float
        Bytes per second.
    crowded : float
        Share of the rate that is left where several flows meet.
    changing : callable, optional
        The share that is left over time.
    flows : dict of Flow to int
        Flows that cross it now, in the order of their start, with so many messages.
    messages : int
        Of all these flows.
    looked_at : float
        When its next change of rate is looked at.
    carried : float
        Bytes of the flows that have ended.
    room, waiting : float, int
        While rates are shared out: bytes per second that are left, and for how many.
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
        """Return the bytes per second of so many messages together."""
        return self.rate if messages < 2 else self.rate * self.crowded

    def passed(self, now: float) -> float:
        """Return the bytes that have crossed it until `now`."""
        passed = self.carried
        for flow, count in self.flows.items():
            passed += count * (flow.size - flow.left + flow.rate * (now - flow.since))
        return passed


class Flow:
    """Bytes on their way: a message, or several of one size that go in step.

    Attributes
    ----------
    links : dict of Link to int
        All that it crosses, with so many messages; without any it takes no time.
    size, left : float
        Bytes of a message, and those that had not passed at the time `since`.
    rate : float
        Bytes per second from then on.
    ended : float
        When the last byte passed; infinity before.
    number, shared : int
        The event that is its next one, and the sharing that gave it its rate.
    then : Flow or None
        What starts when it ends.
    """

    def __init__(self, links: dict[Link, int], size: float) -> None:
        self.links = links
        self.size = self.left = size
        self.since, self.rate, self.ended = 0.0, 0.0, inf
        self.number = self.shared = 0
        self.then: Flow | None = None


class Passage:
    """An operation whose bytes are under way: when it is done is known at their end.

    Attributes
    ----------
    flows : tuple of Flow
        What must have passed.
    wait : callable
        Waits until a flow has ended, and returns when it did.
    after : float
        Seconds from then on until the operation is done.
    least : float
        The moment before which it is not done in any case.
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
        """Wait until all has passed; return when the operation is done."""
        return max(max(map(self.wait, self.flows)) + self.after, self.least)


When: TypeAlias = float | Passage
"""When an operation is done: a moment, or what has to be waited for to know it."""


def moment(when: When | None) -> float:
    """Return when something is done that has begun; wait until that is known."""
    return when.end() if isinstance(when, Passage) else when or 0.0


class Flows:
    """All flows that are under way."""

    def __init__(self) -> None:
        self._events: list[tuple[float, int, Flow | Link]] = []
        self._number = self._sharings = 0
        self._busy = 0  # links that flows cross

    @property
    def next(self) -> float:
        """When `advance` has something to do; infinity if nothing is under way."""
        return self._events[0][0] if self._events else inf

    def start(self, links: Sequence[Link], size: float, at: float) -> Flow:
        """Let `size` bytes start over `links`, at a moment that is not over yet."""
        flow = Flow(dict.fromkeys(links, 1), size)
        self._expect(at, flow)
        return flow

    def advance(self, now: float) -> list[Flow]:
        """Do what is due until `now`; return the flows that ended, in their order."""
        ended = []
        events = self._events
        while events and (time := events[0][0]) <= now:
            changed: dict[Link, int] = {}
            while events and events[0][0] <= time:
                _, number, due = heappop(events)
                if isinstance(due, Link):
                    changed[due] = 0
                elif number == due.number:  # else its rate has changed since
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
        """Put a flow on its links, or take it off if it was there; return if it was."""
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
        """Give flows their rates anew that feel a change of these links."""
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
        """Give the flows of some links their max-min fair rates.

        The link whose flows would get least gives each of them the same; what they take
        is gone from their other links, and so on. `parts` has what a flow would get of
        each link. That never shrinks, so an old part is only looked at too early.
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
    """Return those of these links that have flows, and all that these lead to.

    Once all `busy` links are found, the other flows lead to no further one: where each
    worker sends to all, thousands need not be looked at.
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

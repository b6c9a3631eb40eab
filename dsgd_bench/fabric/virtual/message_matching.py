"""Matching of simulated two-sided messages with posted receives."""

from collections import defaultdict, deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, TypeAlias

from greenlet import greenlet
from numpy.typing import NDArray

from dsgd_bench.fabric.virtual.flows import Completion

Task: TypeAlias = greenlet
"""The greenlet of a rank or of its communication thread."""

ANY_SOURCE = -1
"""Wildcard source of a receive, like ``MPI_ANY_SOURCE``."""


@dataclass(eq=False)
class InFlightMessage:
    """A message in flight.

    Attributes
    ----------
    values : array
        Copy of the payload, taken at send time.
    size : float
        Size on the wire in bytes.
    announced_at : float
        Time at which the target learns of the message; determines the matching order.
    may_complete : bool
        Whether the send can complete, because it is eager or its receive was posted.
    departure, arrival : float or PendingCompletion, optional
        Departure and arrival time; None until the transfer starts.
    """

    source: int
    target: int
    values: NDArray[Any]
    size: float
    announced_at: float
    may_complete: bool = False
    departure: Completion | None = None
    arrival: Completion | None = None
    waiting: list[Task] = field(default_factory=list)


@dataclass(eq=False)
class PostedReceive:
    """A posted receive and the message that it matched."""

    source: int
    message: InFlightMessage | None = None
    waiting: list[Task] = field(default_factory=list)


@dataclass
class MatchingQueues:
    """The unexpected-message queues and posted-receive queues of one rank.

    No queued receive matches a queued message, so each new entry matches at most one
    existing entry. Both are queued by source, because all-to-all traffic has thousands
    of messages in flight and a linear search would dominate the run time.
    """

    messages: dict[int, deque[tuple[float, int, InFlightMessage]]] = field(
        default_factory=lambda: defaultdict(deque)
    )
    requests: dict[int, deque[tuple[int, PostedReceive]]] = field(
        default_factory=lambda: defaultdict(deque)
    )
    last_arrival: dict[int, float] = field(default_factory=lambda: defaultdict(float))
    count: int = 0

    def put(self, message: InFlightMessage) -> PostedReceive | None:
        """Return the first receive that matches `message`, or queue the message."""
        self.count += 1
        request: PostedReceive | None = _pop_earliest(
            self.requests, (message.source, ANY_SOURCE)
        )
        if request is None:
            entry = (message.announced_at, self.count, message)
            self.messages[message.source].append(entry)
        return request

    def post_receive(self, request: PostedReceive) -> InFlightMessage | None:
        """Return the earliest message that matches `request`, or queue the receive."""
        self.count += 1
        any_source = request.source == ANY_SOURCE
        sources = self.messages if any_source else (request.source,)
        message: InFlightMessage | None = _pop_earliest(self.messages, sources)
        if message is None:
            self.requests[request.source].append((self.count, request))
        return message

    def sources(self) -> list[int]:
        """Return the source rank of each unmatched message."""
        return [source for source, waiting in self.messages.items() for _ in waiting]


def _pop_earliest(queues: dict[int, deque[Any]], sources: Iterable[int]) -> Any:
    """Pop the earliest entry from the queues of `sources`; None if all are empty."""
    nonempty = [source for source in sources if source in queues]
    if not nonempty:
        return None
    source = min(nonempty, key=lambda source: queues[source][0])
    *_, entry = queues[source].popleft()
    if not queues[source]:
        del queues[source]  # empty queues for all rank pairs would exhaust memory
    return entry

"""Matching of simulated two-sided messages with posted receives."""

from collections import defaultdict, deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, TypeAlias

from greenlet import greenlet
from numpy.typing import NDArray

from dsgd_bench.fabric.virtual.flows import When

Task: TypeAlias = greenlet
"""The greenlet of a rank or of its communication thread."""

ANYBODY = -1
"""Wildcard source of a receive, like ``MPI_ANY_SOURCE``."""


@dataclass(eq=False)
class Letter:
    """A message in flight.

    Attributes
    ----------
    source, target : int
        Sending and receiving rank.
    values : array
        Copy of the payload, taken at send time.
    size : float
        Size on the wire in bytes.
    announced : float
        Time at which the target learns of the message; determines the matching order.
    may_leave : bool
        Whether the send can complete, because it is eager or its receive was posted.
    left, arrives : float or Passage, optional
        Departure and arrival time; None until the transfer starts.
    """

    source: int
    target: int
    values: NDArray[Any]
    size: float
    announced: float
    may_leave: bool = False
    left: When | None = None
    arrives: When | None = None
    waiting: list[Task] = field(default_factory=list)


@dataclass(eq=False)
class Request:
    """A posted receive and the message that it matched."""

    source: int
    letter: Letter | None = None
    waiting: list[Task] = field(default_factory=list)


@dataclass
class Box:
    """The unexpected-message queues and posted-receive queues of one rank.

    No queued receive matches a queued message, so each new entry matches at most one
    existing entry. Both are queued by source, because all-to-all traffic has thousands
    of messages in flight and a linear search would dominate the run time.
    """

    letters: dict[int, deque[tuple[float, int, Letter]]] = field(
        default_factory=lambda: defaultdict(deque)
    )
    requests: dict[int, deque[tuple[int, Request]]] = field(
        default_factory=lambda: defaultdict(deque)
    )
    last_arrival: dict[int, float] = field(default_factory=lambda: defaultdict(float))
    count: int = 0

    def put(self, letter: Letter) -> Request | None:
        """Return the first receive that matches `letter`, or queue the message."""
        self.count += 1
        request: Request | None = _taken(self.requests, (letter.source, ANYBODY))
        if request is None:
            entry = (letter.announced, self.count, letter)
            self.letters[letter.source].append(entry)
        return request

    def ask(self, request: Request) -> Letter | None:
        """Return the earliest message that matches `request`, or queue the receive."""
        self.count += 1
        anybody = request.source == ANYBODY
        sources = self.letters if anybody else (request.source,)
        letter: Letter | None = _taken(self.letters, sources)
        if letter is None:
            self.requests[request.source].append((self.count, request))
        return letter

    def sources(self) -> list[int]:
        """Return the source rank of each unmatched message."""
        return [source for source, waiting in self.letters.items() for _ in waiting]


def _taken(waiting: dict[int, deque[Any]], sources: Iterable[int]) -> Any:
    """Pop the earliest entry from the queues of `sources`; None if all are empty."""
    filled = [source for source in sources if source in waiting]
    if not filled:
        return None
    source = min(filled, key=lambda source: waiting[source][0])
    *_, found = waiting[source].popleft()
    if not waiting[source]:
        del waiting[source]  # empty queues for all rank pairs would exhaust memory
    return found

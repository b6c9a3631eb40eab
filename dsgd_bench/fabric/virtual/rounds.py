"""A collective on shared links: its rounds are flows, one after the other.

The messages of a round go in step, since the next round needs them all. So they are one
flow, which takes as many shares of each link as messages cross that. A flow per message
would be 2 n (n - 1) flows for a ring of n ranks; this way a ring is one.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

from dsgd_bench.fabric.virtual.collective_cost import ROUNDS
from dsgd_bench.fabric.virtual.flows import Link


@dataclass
class Load:
    """What a round asks of the links, or several rounds in a row that ask the same.

    Attributes
    ----------
    messages : dict of Link to int
        How many cross each link.
    share : float
        Of the vector, that each of them carries.
    """

    messages: dict[Link, int]
    share: float

    def per_byte(self) -> float:
        """Return the seconds per byte of the vector, without other traffic."""
        return self.share * max(
            count / link.capacity(count) for link, count in self.messages.items()
        )


def loads(
    algorithm: str, nodes: list[int], route: Callable[[int, int], list[Link]]
) -> list[Load]:
    """Return the rounds of a collective that leave a node, in their order.

    Parameters
    ----------
    algorithm : str
        One in `collective_cost.ROUNDS`.
    nodes : list of int
        Every rank's node.
    route : callable
        Returns the links between two ranks of different nodes.
    """
    found: list[Load] = []
    for sources, targets, share, times in ROUNDS[algorithm](len(nodes)):
        messages = Counter(
            link
            for source, target in zip(sources.tolist(), targets.tolist(), strict=True)
            if nodes[source] != nodes[target]
            for link in route(source, target)
        )
        if found and found[-1].messages == messages:
            found[-1].share += share * times
        elif messages:
            found.append(Load(dict(messages), share * times))
    return found

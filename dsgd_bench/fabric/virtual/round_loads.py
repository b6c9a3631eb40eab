"""Conversion of a collective's rounds into consecutive flows on shared links.

The messages of a round advance in lockstep, since the next round needs all of them.
They are modeled as one flow that takes one share of a link per message crossing it. A
ring of n ranks then needs a single flow instead of 2 n (n - 1).
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

import numpy as np

from dsgd_bench.fabric.virtual.collective_cost import generate_rounds
from dsgd_bench.fabric.virtual.flows import Link


@dataclass
class RoundLoad:
    """The link load of one round, or of consecutive rounds with the same pattern.

    Attributes
    ----------
    messages : dict of Link to int
        Number of messages that cross each link.
    fraction : float
        Fraction of the vector that each message carries, summed over the rounds.
    """

    messages: dict[Link, int]
    fraction: float

    def per_byte(self) -> float:
        """Return the seconds per byte of the vector, without other traffic."""
        return self.fraction * max(
            count / link.capacity(count) for link, count in self.messages.items()
        )

    def per_byte_at(self, now: float) -> float:
        """Return `per_byte` with the bandwidths that are available at time `now`."""
        slowest = 0.0
        for link, count in self.messages.items():
            rate = link.capacity(count)
            if link.available_fraction is not None:
                rate *= link.available_fraction(now)[0]
            slowest = max(slowest, count / rate)
        return self.fraction * slowest


def compute_round_loads(
    algorithm: str, nodes: list[int], route: Callable[[int, int], list[Link]]
) -> list[RoundLoad]:
    """Return the link loads of a collective's inter-node rounds, in order.

    Parameters
    ----------
    algorithm : str
        An algorithm that `collective_cost.generate_rounds` supports.
    route : callable
        Returns the links between two ranks of different nodes.
    """
    round_loads: list[RoundLoad] = []
    for sources, targets, fraction, repetitions in generate_rounds(
        algorithm, np.array(nodes)
    ):
        messages = Counter(
            link
            for source, target in zip(sources.tolist(), targets.tolist(), strict=True)
            if nodes[source] != nodes[target]
            for link in route(source, target)
        )
        if round_loads and round_loads[-1].messages == messages:
            round_loads[-1].fraction += fraction * repetitions
        elif messages:
            round_loads.append(RoundLoad(dict(messages), fraction * repetitions))
    return round_loads

"""Custom topologies given as a list of links, with shortest-path routing.

A line "from,to,rate" defines a link with `rate` bit/s in each direction. Nodes are
numbers and switches are names; "0-15,leaf0,10e9" gives each of 16 nodes its own link to
leaf0. The default bandwidth is the NIC bandwidth, `far.rate`.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable
from contextlib import suppress
from typing import TypeAlias

from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.virtual.ports import per_byte
from dsgd_bench.io import user_table
from dsgd_bench.spec.network import NetworkSpec
from dsgd_bench.spec.ranges import FASTEST, MOST_RANKS, SLOWEST
from dsgd_bench.spec.table_layouts import CABLE_RATE, NODE

KEY = "network.topology.cables"
"""The configuration key that error messages cite."""

End: TypeAlias = range | str
"""One end of a link: a range of nodes, each with its own link, or a switch name."""


class Cabling:
    """A validated graph of the links between nodes and switches.

    Parameters
    ----------
    network : NetworkSpec
        A network whose topology is of kind ``cables``.
    ranks : int
        Number of ranks.

    Attributes
    ----------
    ports : list of (str, float)
        For each NIC of the nodes in use, the switch that it connects to and the link's
        bandwidth in bit/s.

    Raises
    ------
    ConfigError
        If a line is malformed or duplicated, a node does not have one link per NIC, or
        the nodes are not all connected.
    """

    def __init__(self, network: NetworkSpec, ranks: int) -> None:
        self._rails = network.rails
        self._cables: dict[str, dict[str, float]] = defaultdict(dict)
        self._nodes: dict[int, list[tuple[str, float]]] = defaultdict(list)
        self._steps: dict[str, dict[str, int]] = {}
        for line in network.topology.cables:
            one, other, rate = _read(line)
            self._connect(one, other, rate or network.far.rate)
        self.ports: list[tuple[str, float]] = []
        for node in range(-(-ranks // network.ranks_per_node)):
            self.ports += self._ports(node, ranks, network.ranks_per_node)
        self._check_ways()

    def way(self, source: int, target: int) -> list[tuple[str, str]]:
        """Return the switch-to-switch links on a shortest path between two NICs.

        Ties are broken by the target's index, as in fat-tree routing. Each of its
        mixed-radix digits selects the next hop at one switch, so that adjacent NICs are
        reached over different paths.
        """
        (here, _), (there, _) = self.ports[source], self.ports[target]
        steps, digits = self._steps_to(there), target
        found = []
        while here != there:
            nearer = [each for each in self._cables[here] if steps[each] < steps[here]]
            digits, digit = divmod(digits, len(nearer))
            found.append((here, nearer[digit]))
            here = nearer[digit]
        return found

    def rate(self, cable: tuple[str, str]) -> float:
        """Return the bandwidth in bit/s of a link between two switches."""
        return self._cables[cable[0]][cable[1]]

    def fullest(self, pairs: Iterable[tuple[int, int]]) -> list[float]:
        """Return the seconds per byte of concurrent messages between pairs of NICs.

        Each message is limited by the most congested switch link on its path.
        """
        ways = [self.way(*pair) for pair in pairs]
        count = Counter(cable for way in ways for cable in way)
        took = {
            cable: many * per_byte(self.rate(cable)) for cable, many in count.items()
        }
        return [max((took[cable] for cable in way), default=0.0) for way in ways]

    def _connect(self, one: End, other: End, rate: float) -> None:
        match one, other:
            case str(), str():
                self._join(one, other, rate)
            case range(), str():
                self._attach(one, other, rate)
            case str(), range():
                self._attach(other, one, rate)
            case _:
                raise ConfigError(
                    f"{KEY} connects node {one[0]} directly to node {other[0]}: put a "
                    "switch between them (switch names begin with a letter)"
                )

    def _join(self, one: str, other: str, rate: float) -> None:
        """Connect two switches."""
        if one == other:
            raise ConfigError(f"{KEY} connects {one} to itself: remove this link")
        if other in self._cables[one]:
            raise ConfigError(
                f"{KEY} connects {one} and {other} twice: use one link with their "
                "combined bandwidth"
            )
        self._cables[one][other] = self._cables[other][one] = rate

    def _attach(self, nodes: range, switch: str, rate: float) -> None:
        """Connect each node in `nodes` to a switch."""
        for node in nodes:
            self._nodes[node].append((switch, rate))
            if len(self._nodes[node]) > self._rails:
                raise ConfigError(
                    f"{KEY} gives node {node} more links than network.rails "
                    f"({self._rails}): remove a link, or increase network.rails"
                )

    def _ports(self, node: int, ranks: int, per_node: int) -> list[tuple[str, float]]:
        found = self._nodes.get(node, [])
        if not found:
            raise ConfigError(
                f"{KEY} has no link for node {node}, but {ranks} ranks at {per_node} "
                f"per node need nodes 0 to {(ranks - 1) // per_node}: add a link, or "
                "use fewer ranks"
            )
        if len(found) < self._rails:
            raise ConfigError(
                f"{KEY} has {len(found)} of the {self._rails} links that node {node} "
                "needs, one per NIC (network.rails): add the missing links"
            )
        return found

    def _check_ways(self) -> None:
        """Reject disconnected NICs and dead-end switches."""
        first = self.ports[0][0]
        reached = self._steps_to(first)
        for port, (switch, _) in enumerate(self.ports):
            if switch not in reached:
                raise ConfigError(
                    f"{KEY} has no path from node 0 on switch {first} to node "
                    f"{port // self._rails} on switch {switch}: connect these switches"
                )
        used = {switch for cables in self._nodes.values() for switch, _ in cables}
        for switch, cables in self._cables.items():
            if len(cables) == 1 and switch not in used:
                raise ConfigError(
                    f"{KEY} has a switch {switch} with one link and no node, so it "
                    "carries no traffic: check its name for a typo, or remove it"
                )

    def _steps_to(self, there: str) -> dict[str, int]:
        """Return each switch's distance in hops from `there`."""
        if there not in self._steps:
            steps, due = {there: 0}, [there]
            for switch in due:  # breadth-first search; the list grows in the loop
                for each in self._cables.get(switch, ()):
                    if each not in steps:
                        steps[each] = steps[switch] + 1
                        due.append(each)
            self._steps[there] = steps
        return self._steps[there]


def _read(line: str) -> tuple[End, End, float]:
    """Parse a line of the form "from,to,rate".

    Raises
    ------
    ConfigError
        If the line is malformed.
    """
    with suppress(ValueError):
        cells = line.replace(" ", "").split(",")
        one, other, rate = [*cells, ""] if len(cells) == 2 else cells
        return _end(one), _end(other), CABLE_RATE.number(rate or "0")
    raise ConfigError(
        f'{KEY} has the invalid entry "{line[:80]}": expected two endpoints (node '
        "numbers or switch names) and a bandwidth from "
        f"{SLOWEST:g} to {FASTEST:g} bit/s, such as "
        '"0-15,leaf0,10e9" or "leaf0,spine,40e9"'
    )


def _end(word: str) -> End:
    """Parse one end of a link.

    Raises
    ------
    ValueError
        If the node range is malformed, empty or beyond the maximum number of ranks.
    """
    if word[:1].isalpha():
        return user_table.label(word)
    first, dash, last = word.partition("-")
    nodes = range(
        int(NODE.number(first)), int(NODE.number(last if dash else first)) + 1
    )
    if not nodes or nodes[-1] >= MOST_RANKS:
        raise ValueError(word)
    return nodes

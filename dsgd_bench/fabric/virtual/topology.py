"""Switch topologies and routing: two-level, fat tree, dragonfly and explicit links."""

from collections.abc import Callable
from typing import TypeAlias

from dsgd_bench.fabric.virtual.cables import Cabling
from dsgd_bench.fabric.virtual.flows import Link
from dsgd_bench.fabric.virtual.ports import per_byte
from dsgd_bench.spec.network import NetworkSpec

Cable: TypeAlias = tuple[int | str, int | str]
"""The two ends of a directed link; integers denote groups of nodes."""


def _two_level(here: int, there: int, target: int, ways: int) -> list[Cable]:
    del target, ways  # the only route is through the top switch
    return [(here, "top"), ("top", there)]


def _fat_tree(here: int, there: int, target: int, ways: int) -> list[Cable]:
    spine = f"spine {target % ways}"  # all traffic to a target uses the same spine
    return [(here, spine), (spine, there)]


def _dragonfly(here: int, there: int, target: int, ways: int) -> list[Cable]:
    del target, ways  # minimal routing uses the direct link
    return [(here, there)]


ROUTES: dict[str, Callable[[int, int, int, int], list[Cable]]] = {
    "two-level": _two_level,
    "fat-tree": _fat_tree,
    "dragonfly": _dragonfly,
}


class Switches:
    """The links between groups of nodes in a built-in topology; see `TopologySpec`.

    Parameters
    ----------
    network : NetworkSpec
        Provides the topology.
    ports : int
        Total number of NICs on all nodes.
    """

    def __init__(self, network: NetworkSpec, ports: int) -> None:
        spec = network.topology
        self._kind, self._group = spec.kind, spec.group * network.rails
        self._ports, groups = ports, -(-ports // self._group)
        ways = {"fat-tree": spec.spines, "dragonfly": max(groups - 1, 1)}
        self._ways = ways.get(spec.kind, 1)
        rate = 1 / per_byte(network.far.rate)
        self._rate = self._group * rate / spec.oversubscription / self._ways
        self._cables: dict[Cable, Link] = {}

    def between(self, source: int, target: int) -> list[Link]:
        """Return the switch links on the route from one NIC to another."""
        here, there = source // self._group, target // self._group
        if self._kind == "switch" or here == there:
            return []
        route = ROUTES[self._kind](here, there, target, self._ways)
        return [self._cables.setdefault(each, Link(self._rate)) for each in route]

    def between_all(self, nbytes: float) -> float:
        """Return the switch-link time of an all-to-all with `nbytes` per NIC."""
        if self._kind == "switch":
            return 0.0
        beyond = 1 - self._group / max(self._ports, self._group)
        return self._group * nbytes * beyond / (self._rate * self._ways)


class Cables:
    """An explicit list of links, with the same interface as `Switches`."""

    def __init__(self, cabling: Cabling) -> None:
        self._cabling = cabling
        self._cables: dict[tuple[str, str], Link] = {}

    def between(self, source: int, target: int) -> list[Link]:
        """Return the switch links on the route from one NIC to another."""
        found = []
        for cable in self._cabling.way(source, target):
            if cable not in self._cables:
                self._cables[cable] = Link(1 / per_byte(self._cabling.rate(cable)))
            found.append(self._cables[cable])
        return found

    def between_all(self, nbytes: float) -> float:
        """Return 0, since the collective cost model already includes these links."""
        del nbytes
        return 0.0

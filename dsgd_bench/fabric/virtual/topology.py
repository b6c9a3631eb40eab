"""Switch topologies and routing: two-level, fat tree, dragonfly and explicit links."""

from collections.abc import Callable
from typing import TypeAlias

from dsgd_bench.fabric.virtual.flows import Link
from dsgd_bench.fabric.virtual.link_graph import LinkGraph
from dsgd_bench.fabric.virtual.ports import per_byte
from dsgd_bench.spec.network import NetworkSpec

LinkEnds: TypeAlias = tuple[int | str, int | str]
"""The two ends of a directed link; integers denote groups of nodes."""


def _two_level(
    source_group: int, target_group: int, target: int, path_count: int
) -> list[LinkEnds]:
    del target, path_count  # the only route is through the top switch
    return [(source_group, "top"), ("top", target_group)]


def _fat_tree(
    source_group: int, target_group: int, target: int, path_count: int
) -> list[LinkEnds]:
    # all traffic to a target uses the same spine
    spine = f"spine {target % path_count}"
    return [(source_group, spine), (spine, target_group)]


def _dragonfly(
    source_group: int, target_group: int, target: int, path_count: int
) -> list[LinkEnds]:
    del target, path_count  # minimal routing uses the direct link
    return [(source_group, target_group)]


ROUTES: dict[str, Callable[[int, int, int, int], list[LinkEnds]]] = {
    "two-level": _two_level,
    "fat-tree": _fat_tree,
    "dragonfly": _dragonfly,
}


class BuiltInTopology:
    """The links between groups of nodes in a built-in topology; see `TopologySpec`."""

    def __init__(self, network: NetworkSpec, ports: int) -> None:
        spec = network.topology
        self._kind, self._group = spec.kind, spec.group * network.rails
        self._ports, groups = ports, -(-ports // self._group)
        path_count = {"fat-tree": spec.spines, "dragonfly": max(groups - 1, 1)}
        self._path_count = path_count.get(spec.kind, 1)
        rate = 1 / per_byte(network.inter_node.bandwidth)
        self._rate = self._group * rate / spec.oversubscription / self._path_count
        self._links: dict[LinkEnds, Link] = {}

    def route(self, source: int, target: int) -> list[Link]:
        """Return the switch links on the route from one NIC to another."""
        source_group, target_group = source // self._group, target // self._group
        if self._kind == "switch" or source_group == target_group:
            return []
        route = ROUTES[self._kind](source_group, target_group, target, self._path_count)
        return [self._links.setdefault(ends, Link(self._rate)) for ends in route]

    def all_to_all_seconds(self, nbytes: float) -> float:
        """Return the switch-link time of an all-to-all with `nbytes` per NIC."""
        if self._kind == "switch":
            return 0.0
        leaving_fraction = 1 - self._group / max(self._ports, self._group)
        return self._group * nbytes * leaving_fraction / (self._rate * self._path_count)


class CustomTopology:
    """An explicit list of links, with the same interface as `BuiltInTopology`."""

    def __init__(self, link_graph: LinkGraph) -> None:
        self._link_graph = link_graph
        self._links: dict[tuple[str, str], Link] = {}

    def route(self, source: int, target: int) -> list[Link]:
        """Return the switch links on the route from one NIC to another."""
        links = []
        for ends in self._link_graph.path(source, target):
            if ends not in self._links:
                self._links[ends] = Link(1 / per_byte(self._link_graph.rate(ends)))
            links.append(self._links[ends])
        return links

    def all_to_all_seconds(self, nbytes: float) -> float:
        """Return 0, since the collective cost model already includes these links."""
        del nbytes
        return 0.0

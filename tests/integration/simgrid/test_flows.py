"""Flow completion times compared with SimGrid, a long-validated network simulator."""

import json
import subprocess
import sys
from collections.abc import Iterator
from math import inf
from pathlib import Path

import numpy as np
import pytest

from dsgd_bench.fabric.virtual.flow_network import FlowInterconnect
from dsgd_bench.fabric.virtual.flows import FlowAllocator, Link
from dsgd_bench.spec.network import LinkSpec, NetworkSpec, TopologySpec

SIMULATE = Path(__file__).with_name("simulate.py")
NODES, SETS, SET_SPACING_SECONDS = 16, 125, 1000.0
INTER_NODE_LINK = LinkSpec(bandwidth=10e9)

IRREGULAR_LINKS = (
    "0-4,a,5e9",
    "5-9,b",
    "10-14,c",
    "15,d,40e9",
    "a,b,8e9",
    "b,c,20e9",
    "c,d",
    "d,a,4e9",
    "a,top,15e9",
    "c,top,15e9",
)
"""Links of a network that is not a tree and has several shortest paths."""

PRECISION = 1e-5
"""SimGrid's default precision of bandwidth sharing (``maxmin/precision``)."""

Message = tuple[int, int, int, float]
"""Source, destination, size in bytes, and start time."""


@pytest.fixture(scope="module")
def python() -> str:
    """Return an interpreter that has SimGrid: the current one or Debian's."""
    for path in (sys.executable, "/usr/bin/python3"):
        tried = subprocess.run(
            [path, "-c", "import simgrid"], capture_output=True, check=False
        )
        if tried.returncode == 0:
            return path
    pytest.skip("no Python here has SimGrid: install Debian's python3-simgrid")


def draw_messages(random: np.random.Generator) -> list[Message]:
    """Draw sets of 2 to 200 messages; different sets do not overlap in time."""
    messages = []
    for k in range(SETS):
        starts = np.sort(random.uniform(0, 0.2, random.integers(2, 201)))
        for start in starts.tolist():
            source, target = random.choice(NODES, 2, replace=False).tolist()
            size = int(10 ** random.uniform(5, 8))
            messages.append((source, target, size, k * SET_SPACING_SECONDS + start))
    return messages


def falling_bandwidths() -> tuple[str, ...]:
    """Draw node bandwidths that fall while the messages of a set are in flight.

    They rise again only between sets, because in SimGrid a flow never exceeds the
    bandwidth that its slowest link had when the flow started.
    """
    random = np.random.default_rng(1)
    return tuple(
        f"{k * SET_SPACING_SECONDS + moment:.6f},{node},{rate:.0f}"
        for k in range(SETS)
        for node in range(0, NODES, 3)
        for moment, rate in zip(
            [-SET_SPACING_SECONDS / 2, *np.sort(random.uniform(0, 5, 4))],
            [10e9, *-np.sort(-random.uniform(1e9, 10e9, 4))],
            strict=True,
        )
        if k or moment > 0
    )


@pytest.mark.parametrize("rates", [(), falling_bandwidths()], ids=["steady", "falling"])
@pytest.mark.parametrize(
    "topology",
    [
        TopologySpec(),
        TopologySpec("two-level", group=4, oversubscription=2.5),
        TopologySpec("fat-tree", group=4, oversubscription=1.5, spines=3),
        TopologySpec("dragonfly", group=4, oversubscription=2.0),
        TopologySpec("cables", cables=IRREGULAR_LINKS),
    ],
    ids=lambda topology: topology.kind,
)
def test_completion_times_match_simgrid(
    python: str, topology: TopologySpec, rates: tuple[str, ...], tmp_path: Path
) -> None:
    spec = NetworkSpec(inter_node=INTER_NODE_LINK, topology=topology, rates=rates)
    network = FlowInterconnect(spec, NODES)
    messages = draw_messages(np.random.default_rng(0))
    pairs = [(a, b) for a in range(NODES) for b in range(NODES) if a != b]
    routes = {pair: network.route(*pair) for pair in pairs}

    flows = FlowAllocator()
    ours = [flows.start(routes[a, b], size, start) for a, b, size, start in messages]
    while flows.next < inf:
        flows.advance(flows.next)

    reference = run_simgrid(python, routes, messages, tmp_path / "ended.json")
    starts = np.array([start for *_, start in messages])
    durations = np.array([flow.ended for flow in ours]) - starts
    relative_error = np.abs(durations / (reference - starts) - 1)
    assert relative_error.max() < PRECISION


def bandwidth_changes(link: Link) -> Iterator[tuple[float, float]]:
    """Yield the times at which a link's bandwidth changes, and the new bandwidth."""
    until = 0.0
    while link.available_fraction is not None and until < inf:
        now, (left, until) = until, link.available_fraction(until)
        yield now, left * link.rate


def run_simgrid(
    python: str,
    routes: dict[tuple[int, int], list[Link]],
    messages: list[Message],
    out: Path,
) -> np.ndarray:
    """Return the completion times of the flows in SimGrid, on the same links."""
    links = list(dict.fromkeys(link for route in routes.values() for link in route))
    request = {
        "nodes": NODES,
        "links": [link.rate for link in links],
        "routes": [[*pair, [*map(links.index, path)]] for pair, path in routes.items()],
        "flows": messages,
        "changes": sorted(
            (now, k, rate)
            for k, link in enumerate(links)
            for now, rate in bandwidth_changes(link)
        ),
    }
    subprocess.run(
        [python, SIMULATE, out], input=json.dumps(request), text=True, check=True
    )
    return np.array(json.loads(out.read_text()))

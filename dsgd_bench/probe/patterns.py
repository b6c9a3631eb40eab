"""Inter-node contention benchmarks, and the fit of the simulator's NIC parameters.

A single pair of ranks measures only the bandwidth of an idle NIC. The ranking of
algorithms depends on saturated NICs: at a server, on a ring, or when several pairs
exchange at once. One rank per node takes part. The parameters of the fluid model are
fitted by simulating the same patterns, so they have the same meaning as in simulations.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from itertools import product
from typing import TypeAlias

import numpy as np

from dsgd_bench.exchanges.neighbor_exchange import NeighborExchange
from dsgd_bench.fabric.base import BITS_PER_BYTE, Fabric
from dsgd_bench.fabric.virtual.flow_network import FlowInterconnect
from dsgd_bench.fabric.virtual.flows import FlowAllocator
from dsgd_bench.probe.samples import FEWEST, ITEM, ProbeOptions, Sample, sampled
from dsgd_bench.spec.machine_profile import Measured, PatternTime, Sharing
from dsgd_bench.spec.network import LinkSpec, NetworkSpec
from dsgd_bench.spec.ranges import FASTEST, SLOWEST

Pattern: TypeAlias = Sequence[tuple[int, int]]
"""(source, target) nodes of equal-sized messages that start together."""

NODES = 32
"""Maximum number of participating nodes; one receives from all the others at once."""

ALONE, RING = "one message", "ring"

GRID, ZOOMS = 7, 5
"""Grid points per parameter, and number of rounds of the grid search. The times have
kinks where the bottleneck link changes, so gradient-based fitting does not work."""

LONG, STEADY = 2**20, 1.1
"""Minimum message size in bytes that reflects the bandwidth, and the largest ratio of
two timings of such a message on a quiet machine."""

WORK_ELEMENTS = 16_384
"""Array length of the dummy gradient work, which fits in cache and releases the GIL."""


def patterns(nodes: int) -> dict[str, Pattern]:
    """Return the traffic patterns for two or more nodes, by name."""
    pairs = [(k, k + 1) for k in range(0, nodes - 1, 2)]
    ring = [(k, (k + 1) % nodes) for k in range(nodes)]
    found: dict[str, Pattern] = {ALONE: pairs[:1], RING: ring}
    if nodes > 2:  # with two nodes, the ring is already an exchange
        found["ring both ways"] = ring + _back(ring)
        found["exchange"] = pairs[:1] + _back(pairs[:1])
    if len(pairs) > 1:
        found["pairs at once"] = pairs
        found["exchanges at once"] = pairs + _back(pairs)
    for many in sorted({2, 4, nodes - 1} & {*range(2, nodes)}):
        inward = [(k + 1, 0) for k in range(many)]
        found[f"fan-in of {many}"], found[f"fan-out of {many}"] = inward, _back(inward)
    return found


def _back(pattern: Pattern) -> list[tuple[int, int]]:
    return [(target, source) for source, target in pattern]


def measure(group: Fabric, options: ProbeOptions) -> tuple[int, dict[str, float]]:
    """Time all patterns among ranks of different nodes; collective.

    Returns
    -------
    tuple
        The message size in bytes, and the completion time of each pattern in seconds.
        The size is the largest requested size, reduced if necessary so that a rank's
        receive buffers total at most twice that size.
    """
    length = max(1, 2 * max(options.lengths) // max(2, group.size - 1))
    out, *into = np.ones((group.size, length), np.float32)
    found = {}
    with NeighborExchange(group) as exchange:

        def once(pattern: Pattern) -> Sample:
            sends = [(out, to) for source, to in pattern if source == group.rank]
            sources = [source for source, to in pattern if to == group.rank]
            group.barrier()
            begun = group.now()
            exchange.run(sends, [*zip(into, sources, strict=False)])
            whole = group.agree(group.now() - begun, max)
            return whole, whole

        for name, pattern in patterns(group.size).items():
            found[name] = float(np.median(sampled(partial(once, pattern), options)))
    return length * ITEM, found


def cpu_rate(group: Fabric, size: int, seconds: float) -> float:
    """Return `NetworkSpec.cpu_rate`; 0 where no computing time is lost. Collective.

    Each rank computes for `seconds`, the time of the ring pattern with messages of
    `size` bytes. Its compute throughput is measured alternately without and with that
    transfer in progress.
    """
    out, into = np.ones((2, size // ITEM), np.float32)
    after, before = (group.rank + 1) % group.size, (group.rank - 1) % group.size
    shares = []
    with NeighborExchange(group) as exchange:
        for _ in range(FEWEST):
            group.barrier()
            alone = _speed(group, seconds)
            group.barrier()
            with exchange.overlapped([(out, after)], [(into, before)]):
                beside = _speed(group, seconds)
            shares.append(1 - group.agree(beside, sum) / group.agree(alone, sum))
    lost = seconds * float(np.median(shares))
    return (
        min(max(2 * size * BITS_PER_BYTE / lost, SLOWEST), FASTEST) if lost > 0 else 0.0
    )


def _speed(group: Fabric, seconds: float) -> float:
    """Run dummy work for `seconds` and return the iterations per second."""
    x, y = np.ones((2, WORK_ELEMENTS))
    begun, pieces = group.now(), 0
    while not pieces or group.now() < begun + seconds:
        np.sin(x, out=y)
        pieces += 1
    return pieces / (group.now() - begun)


def fitted(nodes: int, size: int, seconds: Mapping[str, float]) -> Sharing:
    """Fit the NIC parameters `duplex` and `crowded` to the measured pattern times.

    Times are normalized by the time of a single message, and the sum of squared log
    ratios is minimized. Ties are resolved in favor of the more ideal NIC.

    Parameters
    ----------
    nodes, size : int
        Number of participating nodes, and message size in bytes.
    seconds : mapping
        Measured time of each of the `patterns`.
    """
    named = patterns(nodes)
    measured = np.array([seconds[name] for name in named]) / seconds[ALONE]

    def modeled(ports: Sequence[float]) -> list[float]:
        return _simulated(nodes, [*named.values()], *ports)

    def misfit(ports: Sequence[float]) -> float:
        return round(float(np.sum(np.log(modeled(ports) / measured) ** 2)), 12)

    low, high = least, most = np.array([1.0, 0.05]), np.array([2.0, 1.0])
    for _ in range(ZOOMS):
        best = min(product(*np.linspace(high, low, GRID).T.tolist()), key=misfit)
        step = (high - low) / (GRID - 1)
        low, high = np.maximum(best - step, least), np.minimum(best + step, most)
    times = {
        name: PatternTime(seconds[name], time * seconds[ALONE])
        for name, time in zip(named, modeled(best), strict=True)
    }
    return Sharing(nodes, size, times, duplex=best[0], crowded=best[1])


def unsteady(pair: Measured, sharing: Sharing) -> list[str]:
    """Return a warning if the first and the last timing of a long message disagree.

    Simulations take their bandwidth from `pair`, which is timed within a few seconds.
    Background load during that interval has made all simulated steps 20 % too long.
    """
    first = float(np.interp(sharing.size, pair.sizes, pair.medians))
    last = sharing.patterns[ALONE].measured
    if sharing.size < LONG or 1 / STEADY <= first / last <= STEADY:
        return []
    return [
        f"# Warning: one message took {1e3 * last:.3g} ms here, but {1e3 * first:.3g} "
        "ms as send_receive above.",
        "# Simulated times may be equally wrong: probe again when the machine is idle.",
    ]


def _simulated(
    nodes: int, all_: Sequence[Pattern], duplex: float, crowded: float
) -> list[float]:
    """Return the simulated time of each pattern, relative to a single message."""
    spec = NetworkSpec(far=LinkSpec(rate=BITS_PER_BYTE), duplex=duplex, crowded=crowded)
    network, found = FlowInterconnect(spec, nodes), []
    for pattern in all_:
        flows = FlowAllocator()
        for source, target in pattern:
            flows.start(network.route(source, target), 1.0, 0.0)
        found.append(flows.advance(np.inf)[-1].ended)
    return found

"""Several messages at once between nodes: their times, and ports that explain them.

A single pair tells the rate of an empty port. Which algorithm is first is decided where
ports are full: at a server, on a ring, where pairs exchange side by side. One rank of
every node takes part. The numbers of the fluid model are fitted by simulating the same
patterns with it, so they mean here what they mean in a simulation.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from itertools import product
from typing import TypeAlias

import numpy as np

from dsgd_bench.exchanges.neighbors import Exchange
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.flows import Flows
from dsgd_bench.fabric.virtual.ports import BITS
from dsgd_bench.fabric.virtual.shared_links import SharedInterconnect
from dsgd_bench.probe.samples import FEWEST, ITEM, ProbeOptions, Sample, sampled
from dsgd_bench.spec.machine_profile import Measured, PatternTime, Sharing
from dsgd_bench.spec.network import LinkSpec, NetworkSpec
from dsgd_bench.spec.ranges import FASTEST, SLOWEST

Pattern: TypeAlias = Sequence[tuple[int, int]]
"""Messages of one size that start together: from which node, and to which."""

NODES = 32
"""Nodes that take part, at most: one receives a message of each at once."""

ALONE, RING = "one message", "ring"

GRID, ZOOMS = 7, 5
"""Values of each number that the fit tries, and how often it does so around the best.
Times have bends where another link becomes the fullest, so gradients do not help."""

LONG, STEADY = 2**20, 1.1
"""Bytes from which on a message tells the rate, and by which factor two timings of it
may differ on a steady machine."""

WORK_ELEMENTS = 16_384
"""Of the arithmetic that stands for a gradient: in the cache, and without the GIL."""


def patterns(nodes: int) -> dict[str, Pattern]:
    """Return the patterns of two or more nodes by their names."""
    pairs = [(k, k + 1) for k in range(0, nodes - 1, 2)]
    ring = [(k, (k + 1) % nodes) for k in range(nodes)]
    found: dict[str, Pattern] = {ALONE: pairs[:1], RING: ring}
    if nodes > 2:  # the ring of two is their exchange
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
        Bytes of a message: the largest size, or what lets a rank receive from all in
        the memory of two of these. And by pattern, seconds until all have arrived.
    """
    length = max(1, 2 * max(options.lengths) // max(2, group.size - 1))
    out, *into = np.ones((group.size, length), np.float32)
    found = {}
    with Exchange(group) as exchange:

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

    Ranks compute for the `seconds` that messages of `size` bytes take around the ring,
    in turns without and beside them, and count how far they get.
    """
    out, into = np.ones((2, size // ITEM), np.float32)
    after, before = (group.rank + 1) % group.size, (group.rank - 1) % group.size
    shares = []
    with Exchange(group) as exchange:
        for _ in range(FEWEST):
            group.barrier()
            alone = _speed(group, seconds)
            group.barrier()
            with exchange.overlapped([(out, after)], [(into, before)]):
                beside = _speed(group, seconds)
            shares.append(1 - group.agree(beside, sum) / group.agree(alone, sum))
    lost = seconds * float(np.median(shares))
    return min(max(2 * size * BITS / lost, SLOWEST), FASTEST) if lost > 0 else 0.0


def _speed(group: Fabric, seconds: float) -> float:
    """Compute for some seconds; return the pieces of arithmetic per second."""
    x, y = np.ones((2, WORK_ELEMENTS))
    begun, pieces = group.now(), 0
    while not pieces or group.now() < begun + seconds:
        np.sin(x, out=y)
        pieces += 1
    return pieces / (group.now() - begun)


def fitted(nodes: int, size: int, seconds: Mapping[str, float]) -> Sharing:
    """Return the ports whose patterns take most nearly what was measured.

    Times count in units of the single message, and their squared log ratios are summed.
    Of ports that fit equally well, the more ideal ones are taken.

    Parameters
    ----------
    nodes, size : int
        How many took part; bytes of a message.
    seconds : mapping
        What each of `patterns` took.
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

    Every simulation takes its rate from the `pair`, timed within a few seconds. When
    other work took the cores just then, all simulated steps were a fifth too long.
    """
    first = float(np.interp(sharing.size, pair.sizes, pair.medians))
    last = sharing.patterns[ALONE].measured
    if sharing.size < LONG or 1 / STEADY <= first / last <= STEADY:
        return []
    return [
        f"# Warning: one message took {1e3 * last:.3g} ms here, but {1e3 * first:.3g} "
        "ms as send_receive above.",
        "# Simulated times may be off as much: probe again when the machine is quiet.",
    ]


def _simulated(
    nodes: int, all_: Sequence[Pattern], duplex: float, crowded: float
) -> list[float]:
    """Return what patterns take where a message alone takes 1."""
    spec = NetworkSpec(far=LinkSpec(rate=BITS), duplex=duplex, crowded=crowded)
    network, found = SharedInterconnect(spec, nodes), []
    for pattern in all_:
        flows = Flows()
        for source, target in pattern:
            flows.start(network.route(source, target), 1.0, 0.0)
        found.append(flows.advance(np.inf)[-1].ended)
    return found

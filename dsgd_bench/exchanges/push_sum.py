"""Push-sum: numerators and weights travel together, and their ratio is the model.

Averaging with a column-stochastic matrix P, in which a rank only decides how it splits
its own numerator, conserves sum_i x_i on any directed graph, but equal models do not
stay equal.
Weights w_i that start at 1 and go through the same sums undo that: z_i = x_i / w_i (D.
Kempe, A. Dobra and J. Gehrke, FOCS 2003; M. Assran et al., arXiv:1811.10792).
"""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from dsgd_bench.arrays import Array, copy, finish
from dsgd_bench.arrays.updates import debias
from dsgd_bench.exchanges.combination import Combination, together
from dsgd_bench.exchanges.neighbors import Exchange
from dsgd_bench.exchanges.resumable import State
from dsgd_bench.fabric.base import Fabric, Resource, check_vector
from dsgd_bench.graphs import Graph


class WeightedSum:
    """Numerator x and weight w of one rank, in one vector of dim + 1 elements.

    A message is a share of the vector, so x and w go through the same operations in
    the same order, element by element.

    Parameters
    ----------
    start : array of shape (dim,)
        First numerator; the first weight is 1.
    """

    def __init__(self, start: Array) -> None:
        check_vector(start)
        self.packet: Array = np.ones_like(start, shape=start.size + 1)
        self.x: Array = self.packet[:-1]
        self.x[:] = start

    @property
    def w(self) -> float:
        """The weight."""
        return float(self.packet[-1])

    def debias(self, z: Array, weights: bool) -> None:
        """Compute ``z <- x / w``; without `weights` z is x itself."""
        model_of(self.packet, z, weights)


def model_of(packet: Array, z: Array, weights: bool) -> None:
    """Compute ``z <- x / w`` from a numerator and its weight; see `WeightedSum`."""
    if weights:
        debias(packet[:-1], packet[-1:], z)
    else:
        copy(packet[:-1], z)


@dataclass(frozen=True)
class Phase:
    """What one rank sends and receives in one step of a graph's cycle.

    Attributes
    ----------
    kept : float
        Share of its numerator and weight that it keeps.
    sends : tuple of (float, tuple of int)
        Share that goes to each of these ranks; one entry per different share.
    sources : tuple of int
        Ranks that it receives from, ascending.
    """

    kept: float
    sends: tuple[tuple[float, tuple[int, ...]], ...]
    sources: Sequence[int]

    @property
    def targets(self) -> tuple[int, ...]:
        """Ranks that it sends to."""
        return tuple(target for _, targets in self.sends for target in targets)


def phases(graph: Graph, rank: int) -> tuple[Phase, ...]:
    """Return the cycle of `rank` on a graph, with the shares ``graph.shares``."""
    found = []
    for step in range(graph.period):
        given = graph.sent_by(rank, step)
        targets = graph.targets(rank, step)
        shares = sorted({given[target] for target in targets})
        sends = tuple(
            (share, tuple(target for target in targets if given[target] == share))
            for share in shares
        )
        found.append(Phase(given[rank], sends, graph.sources(rank, step)))
    return tuple(found)


class PushSum(Resource):
    """What sends shares: numerator and weight, buffers of what is sent, account."""

    def __init__(
        self,
        fabric: Fabric,
        z: Array,
        cycles: Sequence[Sequence[Phase]],
        weights: bool,
        state: State,
    ) -> None:
        self._fabric, self._ledger = fabric, fabric.ledger
        self._z, self._weights = z, weights
        self._sum = WeightedSum(z)
        state.keep("mass", self._sum.packet)
        self.x = self._sum.x
        different = [len(phase.sends) for cycle in cycles for phase in cycle]
        self._packets = [
            np.empty_like(self._sum.packet) for _ in range(max(different, default=0))
        ]

    def _split(self, phase: Phase) -> list[tuple[Array, int]]:
        """Return the shares to be sent, with their targets; keep the own one."""
        whole, parcels = self._sum.packet, []
        with self._ledger.updating:
            for packet, (share, targets) in zip(
                self._packets, phase.sends, strict=False
            ):
                np.multiply(whole, share, out=packet)
                parcels += [(packet, target) for target in targets]
            if parcels:
                whole *= phase.kept
            finish(whole)
        return parcels

    def _add(self, packet: Array) -> None:
        with self._ledger.updating:
            self._sum.packet += packet
            finish(packet)

    def _debias(self) -> None:
        with self._ledger.copying:
            self._sum.debias(self._z, self._weights)
            self._ledger.weight = self._sum.w


def pushing(
    fabric: Fabric,
    z: Array,
    *graphs: Graph,
    weights: bool = True,
    state: State | None = None,
) -> "Push | MemoryPush":
    """Return push-sum in step, by messages or in memory; parameters as for `Push`."""
    form = MemoryPush if together(fabric) else Push
    return form(fabric, z, *graphs, weights=weights, state=state)


class Push(PushSum):
    """Push-sum in step: each rank waits for the messages of this step, no others.

    Parameters
    ----------
    fabric : Fabric
        This rank's fabric.
    z : array of shape (dim,)
        First numerator; holds the model x / w from then on.
    *graphs : Graph
        Those that `mix` will be called with.
    weights : bool
        Without them z is the numerator itself, although weights are still sent.
    state : State, optional
        Of this rank, if it may be stopped and go on.

    Attributes
    ----------
    x : array of shape (dim,)
        The numerator; a gradient moves it.
    """

    def __init__(
        self,
        fabric: Fabric,
        z: Array,
        *graphs: Graph,
        weights: bool = True,
        state: State | None = None,
    ) -> None:
        self._cycles = {graph.name: phases(graph, fabric.rank) for graph in graphs}
        cycles = list(self._cycles.values())
        super().__init__(fabric, z, cycles, weights, state or State())
        most = max(len(phase.sources) for cycle in cycles for phase in cycle)
        self._received = [np.empty_like(self._sum.packet) for _ in range(most)]
        self._exchange = Exchange(fabric)

    def mix(self, graph: Graph, step: int) -> None:
        """Compute ``x_i <- sum_j p_ij x_j``, and w alike, by `graph` in `step`."""
        cycle = self._cycles[graph.name]
        phase = cycle[step % len(cycle)]
        parcels = self._split(phase)
        arrivals = list(zip(self._received, phase.sources, strict=False))
        if parcels or arrivals:
            self._exchange.run(parcels, arrivals)
        for packet, _ in arrivals:
            self._add(packet)

    def debias(self) -> None:
        """Compute ``z <- x / w``; the ledger notes the weight."""
        self._debias()

    def close(self) -> None:
        """Give the channel back; z holds the final model. Collective."""
        self._exchange.close()


class MemoryPush(Resource):
    """`Push` on one node: each rank reads the numerators of its sources in memory.

    Parameters and attributes are those of `Push`; `x` is another array after each
    averaging.
    """

    def __init__(
        self,
        fabric: Fabric,
        z: Array,
        *graphs: Graph,
        weights: bool = True,
        state: State | None = None,
    ) -> None:
        self._fabric, self._ledger, self._rank = fabric, fabric.ledger, fabric.rank
        self._z, self._weights = z, weights
        self._debiased = False
        self._cycles = {graph.name: taken(graph, fabric.rank) for graph in graphs}
        start = WeightedSum(z).packet
        self._sums = Combination(fabric, (state or State()).keep("mass", start))

    @property
    def x(self) -> Array:
        """The numerator; a gradient moves it."""
        return self._sums.own[:-1]

    def mix(self, graph: Graph, step: int) -> None:
        """Compute ``x_i <- sum_j p_ij x_j``, and w alike, by `graph` in `step`."""
        cycle = self._cycles[graph.name]
        self._sums.offer()
        self._sums.form(*cycle[step % len(cycle)], self._debias_part)
        self._debiased = True

    def _debias_part(self, part: slice, packet: Array) -> None:
        """Compute a part of z while the numerator is in the cache; w comes first."""
        z = self._z[part]  # without the weight, which is last in the packet
        x = packet[part][: z.size]
        if self._weights:
            np.divide(x, packet[-1:], out=z)
        else:
            z[:] = x

    def debias(self) -> None:
        """Compute ``z <- x / w``; the ledger notes the weight."""
        if not self._debiased:  # without a `mix` in this step
            with self._ledger.copying:
                model_of(self._sums.own, self._z, self._weights)
        self._debiased = False
        self._ledger.weight = self._sums.own.item(-1)

    def close(self) -> None:
        """Free the memory; z holds the final model. Collective."""
        self._sums.close()


def taken(
    graph: Graph, rank: int
) -> tuple[tuple[dict[int, float], Sequence[int]], ...]:
    """Return what `rank` adds up in each step of a cycle, and who reads its numerator.

    That is the shares p_ij by rank j, its own first, and its targets.
    """
    cycle = []
    for step in range(graph.period):
        sources = (rank, *graph.sources(rank, step))
        shares = {source: graph.sent_by(source, step)[rank] for source in sources}
        cycle.append((shares, graph.targets(rank, step)))
    return tuple(cycle)

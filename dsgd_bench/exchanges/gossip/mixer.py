"""Synchronous gossip averaging with a mixing matrix: x_i <- sum_j w_ij x_j."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from numpy.typing import NDArray

from dsgd_bench.arrays import Array, Scratch, finish
from dsgd_bench.arrays.mixing import weighted_sum
from dsgd_bench.arrays.sixteen_bit import encoded_like
from dsgd_bench.arrays.vectors import prefaulted_like
from dsgd_bench.exchanges.gossip.neighbor_exchange import NeighborExchange
from dsgd_bench.exchanges.shared_memory_sum import SharedMemorySum, all_share_memory
from dsgd_bench.exchanges.wire_format import check_range, sixteen_bit
from dsgd_bench.fabric.base import CollectiveResource, Fabric, check_vector
from dsgd_bench.graphs import Graph

if TYPE_CHECKING:
    from dsgd_bench.exchanges.sixteen_bit.fabric import SixteenBitFabric

MixingWeights = Mapping[int, float]
"""A row of the mixing matrix W: the weight of each averaged model, by rank."""


def create_mixer(
    fabric: Fabric,
    x: Array,
    graph: Graph,
    weights: MixingWeights | None = None,
    step: int = 0,
) -> "MessageMixer | SharedMemoryMixer":
    """Return a mixer that averages `x` with the models of all neighbors.

    Parameters
    ----------
    fabric : Fabric
        This rank's fabric.
    x : array of shape (dim,)
        Initial model; holds the final one after `close`.
    graph : Graph
        An undirected communication graph.
    weights : mapping of int to float, optional
        This rank's row of the mixing matrix W, for a static graph: the weights of its
        own model and of each neighbor's, by rank. The default is Metropolis-Hastings.
    step : int
        Number of averagings done before the run was resumed. It sets the position in
        the cycle of a time-varying graph.
    """
    if weights is not None:
        rows = [weights]
    else:
        rows = [graph.weights_of(fabric.rank, k) for k in range(graph.period)]
    if wire := sixteen_bit(fabric):
        return _SixteenBitMixer(wire, x, rows, step)
    if all_share_memory(fabric):
        return SharedMemoryMixer(fabric, x, rows, step)
    return MessageMixer(fabric, x, rows, step)


class MessageMixer(CollectiveResource):
    """Gossip averaging over two-sided messages.

    It keeps one receive buffer per neighbor, for the step with the most neighbors.

    Parameters
    ----------
    fabric, x, step
        See `create_mixer`.
    rows : sequence of mappings
        This rank's row of W for each step of the graph's cycle.

    Attributes
    ----------
    x : array of shape (dim,)
        This rank's model, to which the caller applies gradients.
    """

    def __init__(
        self, fabric: Fabric, x: Array, rows: Sequence[MixingWeights], step: int
    ) -> None:
        check_vector(x)
        self.x = x
        self._fabric, self._rows, self._step = fabric, rows, step
        neighbors = [_neighbors(fabric.rank, row) for row in rows]
        self._message = message = self._create_message()
        buffers = [prefaulted_like(message) for _ in range(max(map(len, neighbors)))]
        self._receives = [
            list(zip(buffers, ranks, strict=False)) for ranks in neighbors
        ]
        self._sends = [[(message, rank) for rank in ranks] for ranks in neighbors]
        self._scratch = Scratch(x)
        self._exchange = NeighborExchange(fabric)

    def _create_message(self) -> NDArray[Any]:
        return self.x

    def _begin(self) -> int:
        """Prepare the message, and return the position in the graph's cycle."""
        return self._step % len(self._rows)

    def mix(self) -> None:
        """Compute ``x_i <- sum_j w_ij x_j``; neighbors wait for each other."""
        phase = self._begin()
        self._exchange.run(self._sends[phase], self._receives[phase])
        self._combine(phase)

    @contextmanager
    def overlapped(self) -> Iterator[None]:
        """Send the model on entry, average it on exit; the block may read it."""
        phase = self._begin()
        with self._exchange.overlapped(self._sends[phase], self._receives[phase]):
            yield
        self._combine(phase)

    def _combine(self, phase: int) -> None:
        x, row, receives = self.x, self._rows[phase], self._receives[phase]
        weights = [row[self._fabric.rank], *(row[rank] for _, rank in receives)]
        vectors = [x, *(received for received, _ in receives)]
        updating = self._fabric.ledger.updating
        updating.passes = len(receives)
        with updating:
            weighted_sum(weights, vectors, x, self._scratch)
            finish(x)
        self._step += 1

    def close(self) -> None:
        """Free the message channel; collective."""
        self._exchange.close()


class _SixteenBitMixer(MessageMixer):
    """Gossip of rounded models Q(x): ``x_i <- x_i - Q(x_i) + sum_j w_ij Q(x_j)``.

    Each rank keeps its rounding error, so the mean is conserved.
    """

    _fabric: "SixteenBitFabric"

    def _create_message(self) -> NDArray[Any]:
        return prefaulted_like(encoded_like(self.x))

    def _begin(self) -> int:
        with self._fabric.converting(self.x, 1):
            check_range(self._fabric, self.x)
            self._fabric.format.encode(self.x, self._message)
        return super()._begin()

    def _combine(self, phase: int) -> None:
        fabric, row, receives = self._fabric, self._rows[phase], self._receives[phase]
        with fabric.converting(self.x, 1 + len(receives)):
            fabric.format.add(self._message, row[fabric.rank] - 1.0, self.x)
            for received, rank in receives:
                fabric.format.add(received, row[rank], self.x)
        self._step += 1


class SharedMemoryMixer(CollectiveResource):
    """The single-node form of `MessageMixer`, which reads models in shared memory."""

    def __init__(
        self, fabric: Fabric, x: Array, rows: Sequence[MixingWeights], step: int
    ) -> None:
        self._fabric = fabric
        self._models, self._step = SharedMemorySum(fabric, x), step
        rank = fabric.rank
        self._cycle = [
            ({rank: row[rank], **{j: row[j] for j in neighbors}}, neighbors)
            for row in rows
            for neighbors in [_neighbors(rank, row)]
        ]

    @property
    def x(self) -> Array:
        """The model of this rank; a different array after each averaging."""
        return self._models.local

    def mix(self) -> None:
        """Compute ``x_i <- sum_j w_ij x_j``; neighbors wait for each other."""
        self._models.publish()
        self._combine()

    @contextmanager
    def overlapped(self) -> Iterator[None]:
        """Publish the model on entry, average it on exit; the block may read it."""
        self._models.publish()
        yield
        self._combine()

    def _combine(self) -> None:
        self._models.combine(*self._cycle[self._step % len(self._cycle)])
        self._step += 1

    def close(self) -> None:
        """Copy the final model to the array that was passed in; collective."""
        self._models.close()


def _neighbors(rank: int, row: MixingWeights) -> list[int]:
    """Return the other ranks of a row, ascending."""
    return sorted(j for j in row if j != rank)

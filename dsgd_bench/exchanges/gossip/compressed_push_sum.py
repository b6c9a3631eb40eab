"""Compressed push-sum: compressed numerator differences and uncompressed weights.

Numerator and weight go through the same linear operations. Both totals are conserved
for any codec, because a sender subtracts exactly the values that its receivers decode.
"""

from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.codecs import (
    CODECS,
    Bytes,
    CodecName,
    FusedCodec,
    as_fused,
    is_float16,
    with_simulated_cost,
)
from dsgd_bench.exchanges.gossip.compressed_gossip import DifferenceGossip
from dsgd_bench.exchanges.gossip.push_sum import PushSumBase, incoming_weights
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.graphs import Graph


class PushSumCodec(FusedCodec):
    """A codec for push-sum packets: the uncompressed weight, then the numerator."""

    def __init__(self, packet: Array, codec: CodecName, density: float) -> None:
        self._codec = as_fused(CODECS[codec](packet[:-1], density))
        self._start = packet.itemsize
        self.nbytes = self._start + self._codec.nbytes

    def encode(self, values: Array, out: Bytes, turn: int) -> None:
        """Copy the weight (the last element), and encode the numerator."""
        out[: self._start].view(values.dtype)[:] = values[-1:]
        self._codec.encode(values[:-1], out[self._start :], turn)

    def decode(self, encoded: Bytes, out: Array, turn: int) -> None:
        """Decode the weight and the numerator."""
        out[-1:] = encoded[: self._start].view(out.dtype)
        self._codec.decode(encoded[self._start :], out[:-1], turn)

    def add_decoded(self, encoded: Bytes, weight: float, out: Array, turn: int) -> None:
        """Add `weight` times the decoded packet to `out`."""
        last = out[-1:]
        last += weight * encoded[: self._start].view(out.dtype)
        self._codec.add_decoded(encoded[self._start :], weight, out[:-1], turn)


class CompressedPushSum(PushSumBase):
    """Synchronous push-sum with compressed messages; construction is collective.

    Parameters
    ----------
    fabric : Fabric
        This rank's fabric.
    z : array of shape (dim,)
        Initial numerator; afterwards it holds the de-biased model x / w.
    graph : Graph
        Communication graph, with its column-stochastic weights.
    codec : str
        Name in `dsgd_bench.exchanges.codecs.CODECS`.
    density : float
        Fraction of the elements that a sparsifying codec sends.
    state : CheckpointState
        This rank's checkpoint state.

    Attributes
    ----------
    x : array of shape (dim,)
        The numerator, to which the caller applies gradients.
    """

    def __init__(
        self,
        fabric: Fabric,
        z: Array,
        graph: Graph,
        codec: CodecName,
        density: float,
        state: CheckpointState,
    ) -> None:
        super().__init__(fabric, z, (), True, state)
        packet = self._sum.packet
        wrapped_codec = with_simulated_cost(
            PushSumCodec(packet, codec, density), codec, fabric.ledger
        )
        cycle = incoming_weights(graph, fabric.rank)
        self._differences = DifferenceGossip(
            fabric, packet, cycle, wrapped_codec, state, in_float16=is_float16(codec)
        )

    def mix(self, gamma: float) -> None:
        """Compute ``x_i <- x_i + gamma (sum_j p_ij xh_j - xh_i)``, w alike, then z."""
        self._differences.mix(self._sum.packet, gamma)
        self._debias()

    def close(self) -> None:
        """Free the message channel; z holds the final model. Collective."""
        self._differences.close()

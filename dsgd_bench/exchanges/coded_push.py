"""Push-sum whose numerators travel as coded differences, and weights as they are.

Numerator and weight go through the same sums. These conserve both whatever a codec
loses: what a rank gives up is what the others read of it.
"""

from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.codecs import CODECS, Bytes, CodecName, priced
from dsgd_bench.exchanges.coded_gossip import Differences
from dsgd_bench.exchanges.push_sum import PushSum, taken
from dsgd_bench.exchanges.resumable import State
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.graphs import Graph


class BesideWeight:
    """Codes a numerator and sends the weight after it as it is, first on the wire."""

    def __init__(self, packet: Array, codec: CodecName, share: float) -> None:
        self._codec = CODECS[codec](packet[:-1], share)
        self._start = packet.itemsize
        self.nbytes = self._start + self._codec.nbytes

    def encode(self, values: Array, out: Bytes, turn: int) -> None:
        """Copy the weight and code the rest."""
        out[: self._start].view(values.dtype)[:] = values[-1:]
        self._codec.encode(values[:-1], out[self._start :], turn)

    def decode(self, coded: Bytes, out: Array, turn: int) -> None:
        """Read both."""
        out[-1:] = coded[: self._start].view(out.dtype)
        self._codec.decode(coded[self._start :], out[:-1], turn)


class CodedPush(PushSum):
    """Push-sum in step, as far as what was sent allows; collective to make.

    Parameters
    ----------
    fabric : Fabric
        This rank's fabric.
    z : array of shape (dim,)
        First numerator; holds the model x / w from then on.
    graph : Graph
        Who sends to whom, and which shares.
    codec : str
        Name in `dsgd_bench.exchanges.codecs.CODECS`.
    share : float
        Of the elements, where a codec sends only some.
    state : State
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
        graph: Graph,
        codec: CodecName,
        share: float,
        state: State,
    ) -> None:
        super().__init__(fabric, z, (), True, state)
        packet = self._sum.packet
        coder = priced(BesideWeight(packet, codec, share), codec, fabric.ledger)
        cycle = taken(graph, fabric.rank)
        self._differences = Differences(fabric, packet, cycle, coder, state)

    def mix(self, gamma: float) -> None:
        """Compute ``x_i <- x_i + gamma (sum_j p_ij xh_j - xh_i)``, w alike, then z."""
        self._differences.mix(self._sum.packet, gamma)
        self._debias()

    def close(self) -> None:
        """Give the channel back; z holds the final model. Collective."""
        self._differences.close()

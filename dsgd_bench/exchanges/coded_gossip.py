"""Models drawn to those of the neighbors, of which only coded differences are sent.

No rank has the model x_j of another one, but all add up what was sent of it, xh_j. Two
sums are enough for any number of neighbors: xh_i, of what this rank has sent, and s_i =
sum_j w_ij xh_j. Where a graph changes, each step of its cycle has two sums of its own,
since in each step other ranks receive the differences, with other weights.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from dsgd_bench.arrays import Array, Scratch, axpy, finish
from dsgd_bench.exchanges.codecs import CODECS, Codec, CodecName, buffer, priced
from dsgd_bench.exchanges.mixer import Weights
from dsgd_bench.exchanges.neighbors import Exchange, Parcel
from dsgd_bench.exchanges.resumable import State
from dsgd_bench.fabric.base import Fabric, Resource


@dataclass(frozen=True)
class Known:
    """What was sent in one step of a graph's cycle, and who hears whom in it.

    Attributes
    ----------
    sent, around : arrays of shape (dim,)
        xh_i and s_i.
    weights : mapping of int to float
        By which s_i adds up what ranks send, this one included.
    sends, arrivals : list of Parcel
        Buffers of what goes out and comes in.
    """

    sent: Array
    around: Array
    weights: Weights
    sends: list[Parcel]
    arrivals: list[Parcel]


class Differences(Resource):
    """Sends coded differences along a cycle of steps; collective to make.

    Parameters
    ----------
    fabric : Fabric
        This rank's fabric.
    like : array of shape (dim,)
        A vector, for length, type and memory. One on a GPU is coded there.
    cycle : sequence of (mapping of int to float, sequence of int)
        In each step the weights of what this rank hears, itself included, and whom it
        sends to. Those of what one rank sends add up to 1 over all that hear it.
    codec : Codec
        For such vectors.
    state : State
        Of this rank: what was sent so far survives a stop.
    """

    def __init__(
        self,
        fabric: Fabric,
        like: Array,
        cycle: Sequence[tuple[Weights, Sequence[int]]],
        codec: Codec,
        state: State,
    ) -> None:
        self._fabric, self._codec = fabric, codec
        self._difference, self._scratch = np.zeros_like(like), Scratch(like)
        own = buffer(codec, like)
        self._own = (own, fabric.rank)
        heard = [sorted(weights.keys() - {fabric.rank}) for weights, _ in cycle]
        arrived = [buffer(codec, like) for _ in max(heard, key=len)]
        self._cycle = [
            Known(
                state.keep(f"sent{number or ''}", np.zeros_like(like)),
                state.keep(f"sent around{number or ''}", np.zeros_like(like)),
                weights,
                [(own, rank) for rank in targets],
                list(zip(arrived, heard[number], strict=False)),
            )
            for number, (weights, targets) in enumerate(cycle)
        ]
        self._step = state.step
        self._exchange = Exchange(fabric)

    def mix(self, x: Array, gamma: float) -> None:
        """Exchange differences, then compute ``x_i <- x_i + gamma (s_i - xh_i)``."""
        # codecs count the turns of one step of the cycle: each shall send all elements
        turn, number = divmod(self._step, len(self._cycle))
        known, difference = self._cycle[number], self._difference
        self._step += 1
        if not known.sends and not known.arrivals:
            return
        updating = self._fabric.ledger.updating
        with updating:
            np.subtract(x, known.sent, out=difference)
            self._codec.encode(difference, self._own[0], turn)
            finish(x)
        self._exchange.run(known.sends, known.arrivals)
        with updating:
            self._add_up(known, turn)
            np.subtract(known.around, known.sent, out=difference)
            axpy(gamma, difference, x, self._scratch)
            finish(x)

    def _add_up(self, known: Known, turn: int) -> None:
        """Add all messages to the sums; the own one as the others read it."""
        sent, read = known.sent, self._difference
        for coded, rank in (self._own, *known.arrivals):
            self._codec.decode(coded, read, turn)
            if rank == self._fabric.rank:
                sent += read
            axpy(known.weights[rank], read, known.around, self._scratch)

    def close(self) -> None:
        """Give the channel back; collective."""
        self._exchange.close()


class CodedGossip(Differences):
    """Averages with the neighbors as far as what they sent allows; collective to make.

    Parameters
    ----------
    fabric : Fabric
        This rank's fabric.
    like : array of shape (dim,)
        A model, for length, type and memory. One on a GPU is coded there.
    weights : mapping of int to float
        This rank's row of W, the same in every step.
    codec : str
        Name in `dsgd_bench.exchanges.codecs.CODECS`.
    share : float
        Of the elements, where a codec sends only some.
    state : State
        Of this rank: what was sent so far survives a stop.
    """

    def __init__(
        self,
        fabric: Fabric,
        like: Array,
        weights: Weights,
        codec: CodecName,
        share: float,
        state: State,
    ) -> None:
        near = sorted(weights.keys() - {fabric.rank})
        coder = priced(CODECS[codec](like, share), codec, fabric.ledger)
        super().__init__(fabric, like, [(weights, near)], coder, state)

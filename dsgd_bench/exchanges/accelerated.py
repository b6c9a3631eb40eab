"""Pairwise averaging of replicas with a momentum variable, for A2CiD2.

The RMA window holds each model x and its momentum variable y. The control words extend
those of `Replicas` by the time up to which x and y have been mixed.

Time is logical and measured in gradients per worker. Each worker keeps a tally of its
gradients, and an exchange averages the two tallies along with the models, so all
tallies grow at the mean rate even with stragglers. Before an exchange, both replicas
are mixed up to the maximum of the averaged tally and their two mixing times. All
replicas thus share one time axis and one mixing rate, regardless of the hosts' speeds
and clocks, and the sums of x and of y are conserved up to rounding.
"""

import math
from collections.abc import Iterator

import numpy as np

from dsgd_bench.arrays import Array, Scratch, average, blocks, copy
from dsgd_bench.exchanges.replicas import HISTORY, Replicas, Update, arriving
from dsgd_bench.exchanges.resumable import State
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.columns import Spans

TIME, TALLY = 2, 3  # extra control words after those of `Replicas`; both hold floats
RECORD = slice(HISTORY, TALLY + 1)

Pair = tuple[Array, Array]
"""A block of a model, and the matching block of its momentum variable."""


class AcceleratedReplicas(Replicas):
    """`Replicas` whose averaging also updates a momentum variable.

    Parameters
    ----------
    fabric, x, update, state
        See `Replicas`. The momentum variable starts at `x` and takes the same gradient
        steps.
    kappa : float
        Rate per gradient at which model and momentum are mixed; 0 gives `Replicas`.
    alpha : float
        Fraction of the model difference by which an exchange moves the momentum
        variables. The models move by one half of it.
    """

    WORDS = 4
    VECTORS = 2

    def __init__(
        self,
        fabric: Fabric,
        x: Array,
        update: Update,
        state: State | None = None,
        *,
        kappa: float,
        alpha: float,
    ) -> None:
        super().__init__(fabric, x, self._move, state)
        self._kappa, self._alpha = kappa, alpha
        self._move_model = update
        self._before = np.empty_like(x)
        self._difference = Scratch(self._own)
        self._ours = self._words.memory.view(float)
        self._record = np.zeros(3, np.int64)
        self._theirs = self._record.view(float)
        own, size, self._pairs = self._models.memory, x.size, []
        # full size: each block is the source of a put, and is in use until the flush
        their_copy, self._copy_blocks = np.empty_like(self._own), []
        for part in blocks(self._own):
            second = slice(size + part.start, size + part.stop)
            self._pairs.append((part, second, (own[part], own[second])))
            self._copy_blocks.append((second, their_copy[part]))

    def _fill(self, state: State) -> None:
        self._copy = state.keep("copy", self._x.copy())
        self._times = state.keep("times", np.zeros(2))
        copy(self._copy, self._models.local[self._x.size :])
        self._words.memory.view(float)[TIME : TALLY + 1] = self._times

    def _move(self, x: Array, g: Array) -> None:
        """Mix up to the current time, then apply the same step to x and y."""
        ours = self._ours
        ours[TALLY] += 1
        self._mix_own(max(ours.item(TALLY), ours.item(TIME)))
        self._before[:] = x
        self._move_model(x, g)
        own_copy = self._models.local[x.size :]
        own_copy += np.subtract(x, self._before, out=self._before)

    def _mix_own(self, time: float) -> None:
        """Mix this rank's model and momentum variable up to `time`."""
        share = self._share(time - self._ours.item(TIME))
        self._ours[TIME] = time
        if share:
            for part, _, pair in self._pairs:
                mix(pair, share, self._difference[part])

    def _share(self, elapsed: float) -> float:
        """Return c = (1 - exp(-2 kappa elapsed)) / 2."""
        return -0.5 * math.expm1(-2 * self._kappa * elapsed)

    def _average_held(self, neighbor: int, account: Spans) -> int:
        """Mix both replicas up to the same time, then exchange x and y."""
        models, words, now = self._models, self._words, self._fabric.now
        record, ours, theirs = self._record, self._ours, self._theirs
        started = now()
        words.get(neighbor, RECORD, out=record)
        words.flush(neighbor)
        history = record.item(0)
        our_time, our_tally = ours[TIME:].tolist()
        their_time, their_tally = theirs[1:].tolist()
        tally = (our_tally + their_tally) / 2
        time = max(tally, our_time, their_time)
        our_share = self._share(time - our_time)
        their_share = self._share(time - their_time)
        arithmetic = self._exchange_parts(neighbor, our_share, their_share)
        models.flush(neighbor)
        words.memory[HISTORY] += 1
        record[0] = history + 1
        ours[TIME:] = theirs[1:] = time, tally
        words.put(record, neighbor, RECORD)
        words.flush(neighbor)
        account.update += arithmetic
        account.transfer += now() - started - arithmetic
        return history

    def _exchanged(self, neighbor: int, history: int) -> None:
        self._ledger.exchanged(self._before.nbytes, neighbor)
        self._ledger.traffic.sent(self._before.nbytes)  # the momentum variable
        self._ledger.traffic.received(self._before.nbytes)
        self._note_age(history)

    def _exchange_parts(
        self, neighbor: int, our_share: float, their_share: float
    ) -> float:
        """Mix and exchange block by block; return the seconds spent on arithmetic.

        A neighbor in shared memory is updated in place, which all counts as transfer.
        """
        models, now = self._models, self._fabric.now
        reached, arithmetic = models.within_reach(neighbor), 0.0
        there = self._their_pairs(neighbor, reached)
        for (part, second, ours), theirs in zip(self._pairs, there, strict=True):
            started = now()
            scratch = self._difference[part]
            mix(ours, our_share, scratch)
            mix(theirs, their_share, scratch)
            exchange(ours, theirs, self._alpha, scratch)
            if reached is not None:
                theirs[0][:] = ours[0]  # both ranks hold the average
                continue
            arithmetic += now() - started
            models.put(ours[0], neighbor, part)
            models.put(theirs[1], neighbor, second)
        return arithmetic

    def _their_pairs(self, neighbor: int, reached: Array | None) -> Iterator[Pair]:
        """Return the neighbor's (x, y) blocks, in shared memory or as they arrive."""
        if reached is not None:
            return ((reached[part], reached[second]) for part, second, _ in self._pairs)
        ahead = self._ahead(neighbor)
        xs = arriving(self._models, neighbor, self._blocks[ahead], ahead)
        ys = arriving(self._models, neighbor, self._copy_blocks, ahead)
        return ((x, y) for (_, x), (_, y) in zip(xs, ys, strict=True))

    def _settle(self) -> None:
        """Mix all ranks up to one common time, which restores the sums of x and y."""
        self._mix_own(self._fabric.agree(self._ours.item(TIME), max))
        copy(self._models.local[self._x.size :], self._copy)
        self._times[:] = self._ours[TIME : TALLY + 1]
        self._pairs.clear()
        del self._ours


def mix(pair: Pair, share: float, scratch: Array) -> None:
    """Move x and y toward each other by the fraction `share` of their difference."""
    if share:
        x, y = pair
        np.subtract(y, x, out=scratch)
        scratch *= share
        x += scratch
        y -= scratch


def exchange(ours: Pair, theirs: Pair, alpha: float, scratch: Array) -> None:
    """Average the models into `ours`; shift each y by `alpha` times the model gap."""
    np.subtract(ours[0], theirs[0], out=scratch)
    average(theirs[0], ours[0])
    scratch *= alpha
    np.subtract(ours[1], scratch, out=ours[1])
    np.add(theirs[1], scratch, out=theirs[1])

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

from dsgd_bench.arrays import Array, blocks, copy
from dsgd_bench.arrays.mixing import BlockPair, add_difference, exchange_pairs, mix_pair
from dsgd_bench.arrays.vectors import prefaulted_like
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.pairwise.replicas import (
    HISTORY,
    Replicas,
    Update,
    fetch_blocks,
)
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.columns import CategoryTimers

TIME, TALLY = 2, 3  # extra control words after those of `Replicas`; both hold floats
RECORD_WORDS = slice(HISTORY, TALLY + 1)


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
        state: CheckpointState | None = None,
        *,
        kappa: float,
        alpha: float,
    ) -> None:
        super().__init__(fabric, x, self._apply_gradient, state)
        self._kappa, self._alpha = kappa, alpha
        self._update_model = update
        self._before = prefaulted_like(x)
        self._difference = prefaulted_like(self._local[blocks(self._local)[0]])
        self._local_words = self._words.memory.view(float)
        self._record = np.zeros(3, np.int64)
        self._remote_words = self._record.view(float)
        memory, size, self._pairs = self._models.memory, x.size, []
        # full size: each block is the source of a put, and is in use until the flush
        remote_momentum, self._momentum_blocks = prefaulted_like(self._local), []
        for part in self._fetched_parts:
            momentum_part = slice(size + part.start, size + part.stop)
            self._pairs.append(
                (part, momentum_part, (memory[part], memory[momentum_part]))
            )
            self._momentum_blocks.append((momentum_part, remote_momentum[part]))

    def _initialize_window(self, state: CheckpointState) -> None:
        self._momentum = state.keep_numbered("copy", self._x.copy())
        self._times = state.keep_numbered("times", np.zeros(2))
        copy(self._momentum, self._models.local[self._x.size :])
        self._words.memory.view(float)[TIME : TALLY + 1] = self._times

    def _apply_gradient(self, x: Array, g: Array) -> None:
        """Mix up to the current time, then apply the same step to x and y."""
        local = self._local_words
        local[TALLY] += 1
        self._mix_local(max(local.item(TALLY), local.item(TIME)))
        self._before[:] = x
        self._update_model(x, g)
        add_difference(x, self._before, self._models.local[x.size :])

    def _mix_local(self, time: float) -> None:
        """Mix this rank's model and momentum variable up to `time`."""
        fraction = self._mixing_fraction(time - self._local_words.item(TIME))
        self._local_words[TIME] = time
        mix_pair(self._split_window(self._models.memory), fraction, self._difference)

    def _split_window(self, memory: Array) -> BlockPair:
        """Return the model and the momentum variable in the window of a rank."""
        return memory[: self._x.size], memory[self._x.size :]

    def _mixing_fraction(self, elapsed: float) -> float:
        """Return c = (1 - exp(-2 kappa elapsed)) / 2."""
        return -0.5 * math.expm1(-2 * self._kappa * elapsed)

    def _average_locked(self, neighbor: int, timers: CategoryTimers) -> int:
        """Mix both replicas up to the same time, then exchange x and y."""
        models, words, now = self._models, self._words, self._fabric.now
        record, local, remote = self._record, self._local_words, self._remote_words
        started = now()
        words.get(neighbor, RECORD_WORDS, out=record)
        words.flush(neighbor)
        history = record.item(0)
        local_time, local_tally = local[TIME:].tolist()
        remote_time, remote_tally = remote[1:].tolist()
        tally = (local_tally + remote_tally) / 2
        time = max(tally, local_time, remote_time)
        local_fraction = self._mixing_fraction(time - local_time)
        remote_fraction = self._mixing_fraction(time - remote_time)
        arithmetic = self._exchange_blocks(neighbor, local_fraction, remote_fraction)
        models.flush(neighbor)
        words.memory[HISTORY] += 1
        record[0] = history + 1
        local[TIME:] = remote[1:] = time, tally
        words.put(record, neighbor, RECORD_WORDS)
        words.flush(neighbor)
        timers.update += arithmetic
        timers.transfer += now() - started - arithmetic
        return history

    def _record_exchange(self, neighbor: int, history: int) -> None:
        self._ledger.exchanged(self._before.nbytes, neighbor)
        self._ledger.traffic.sent(self._before.nbytes)  # the momentum variable
        self._ledger.traffic.received(self._before.nbytes)
        self._record_age(history)

    def _exchange_blocks(
        self, neighbor: int, local_fraction: float, remote_fraction: float
    ) -> float:
        """Mix and exchange block by block; return the seconds spent on arithmetic.

        A neighbor in shared memory is updated in place, which all counts as transfer.
        """
        models, now = self._models, self._fabric.now
        fractions, scratch = (local_fraction, remote_fraction), self._difference
        mapped, arithmetic = self._map_replica(neighbor), 0.0
        if mapped is not None:
            local, remote = map(self._split_window, (models.memory, mapped))
            exchange_pairs(local, remote, self._alpha, scratch, fractions)
            return 0.0
        for (part, momentum_part, local), remote in zip(
            self._pairs, self._fetch_pairs(neighbor), strict=True
        ):
            started = now()
            exchange_pairs(local, remote, self._alpha, scratch, fractions)
            arithmetic += now() - started
            models.put(local[0], neighbor, part)
            models.put(remote[1], neighbor, momentum_part)
        return arithmetic

    def _fetch_pairs(self, neighbor: int) -> Iterator[BlockPair]:
        """Return the neighbor's (x, y) blocks as they arrive."""
        depth = self._pipeline_depth(neighbor)
        xs = self._fetch_replica(neighbor, self._blocks[depth], depth)
        ys = fetch_blocks(self._models, neighbor, self._momentum_blocks, depth)
        return ((x, y) for (_, x), (_, y) in zip(xs, ys, strict=True))

    def _finalize(self) -> None:
        """Mix all ranks up to one common time, which restores the sums of x and y."""
        self._mix_local(self._fabric.agree(self._local_words.item(TIME), max))
        copy(self._models.local[self._x.size :], self._momentum)
        self._times[:] = self._local_words[TIME : TALLY + 1]
        self._pairs.clear()
        del self._local_words

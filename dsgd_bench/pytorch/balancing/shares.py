"""Synchronous load balancing: every global batch is divided by the ranks' speeds.

The ranks exchange their compute times in a non-blocking all-reduce, and read each
result equally many steps later, so all of them change the shares in the same step. A
change applies from the first step that no rank's loader has drawn ahead.
"""

from collections import deque
from collections.abc import Sequence
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from dsgd_bench.errors import LoopError
from dsgd_bench.exchanges.batch_shares import Balancer, Shares, divide_batch
from dsgd_bench.pytorch.balancing.epochs import Batching, Draw, EpochPlan, Position

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

MAX_LAG_STEPS, STEPS_PER_LAG = 8, 8
"""The times are read at once after a change, and one step later for every 8 steps
without one. A rank can lead by this lag. It is at most 1 if ranks meet anyway."""


class _Report(NamedTuple):
    """An all-reduce in flight, and this rank's view of the step that it describes."""

    table: np.ndarray
    transfer: AbstractContextManager[None]
    shares: Shares


class SharedBatches:
    """`feed.Division` in which all ranks divide every batch, by fixed shares.

    Parameters
    ----------
    batching : Batching
        The global batches.
    rank : int
        This rank.
    shares : sequence of float
        The relative share of each rank.
    limits : sequence of int or None
        The most samples of each rank in a forward pass.
    """

    def __init__(
        self,
        batching: Batching,
        rank: int,
        shares: Sequence[float],
        limits: Sequence[int] | None,
    ) -> None:
        self._batching, self._rank, self._limits = batching, rank, limits
        self._full = batching.batch_size * batching.ranks
        self._shares = divide_batch(self._full, shares, limits)
        self._plan: EpochPlan | None = None
        self._drawn = 0

    @property
    def shares(self) -> Shares:
        return self._shares

    def begin(self, start: Position, *, is_repeat: bool) -> None:
        del is_repeat  # a draw takes nothing from the other ranks
        self._plan, self._drawn = EpochPlan(self._batching, start), 0

    def draw(self, pending: Sequence[Draw]) -> Draw | None:
        plan, number = self._plan, self._drawn
        if plan is None or number == len(plan):
            return None
        self._drawn += 1
        shares = self._divide(len(plan.batch(number)), self._shares_in(len(pending)))
        return plan.draw(number, shares, self._rank)

    def _shares_in(self, steps: int) -> Shares:
        """Return the shares of the step that follows `steps` further steps."""
        del steps  # fixed shares never change
        return self._shares

    def _divide(self, samples: int, shares: Shares) -> Shares:
        """Return each rank's samples in a step, given its `shares` of a full pass."""
        passes, limits = self._batching.passes, self._limits
        if samples == self._full * passes:
            return tuple(passes * share for share in shares)
        each_pass, extra = divmod(samples, passes)
        if not extra:
            return tuple(passes * n for n in divide_batch(each_pass, shares, limits))
        # Passes of unequal size weight samples unequally, which speed must not affect.
        step_limits = limits and [passes * limit for limit in limits]
        return divide_batch(samples, np.ones(len(shares)), step_limits)

    def complete(self, draw: Draw, seconds: float, ahead: int) -> None:
        pass

    def position(self, pending: Sequence[Draw]) -> Position | None:
        if self._plan is None:
            return None
        return self._plan.position(pending[0].number if pending else self._drawn)

    def agree(self, fabric: "MpiFabric", pending: Sequence[Draw]) -> None:
        pass

    def restart(self) -> None:
        self._plan = None

    def close(self) -> None:
        pass


class MeasuredShares(SharedBatches):
    """`SharedBatches` whose shares follow the measured speeds of `fabric`'s ranks."""

    def __init__(
        self,
        batching: Batching,
        fabric: "MpiFabric",
        limits: Sequence[int] | None,
        *,
        meets_every_step: bool,
    ) -> None:
        super().__init__(batching, fabric.rank, [1] * fabric.size, limits)
        self._fabric, self._max_lag = fabric, 1 if meets_every_step else MAX_LAG_STEPS
        self._balancer = Balancer(self._full, fabric.size, limits)
        self._reports: deque[_Report] = deque()
        self._steps = self._ahead = self._due = 0
        self._next = self._shares

    def _shares_in(self, steps: int) -> Shares:
        return self._next if self._steps + steps >= self._due else self._shares

    def complete(self, draw: Draw, seconds: float, ahead: int) -> None:
        self._steps += 1
        self._ahead = max(self._ahead, ahead)
        self._shares = self._shares_in(0)
        epoch = self._plan.start.epoch % 2**31 if self._plan else 0
        table = np.zeros((4, self._fabric.size))
        table[:, self._rank] = draw.shares[self._rank], epoch, self._ahead, seconds
        transfer = self._fabric.averaging(table.reshape(-1))
        transfer.__enter__()
        self._reports.append(_Report(table, transfer, draw.shares))
        lag = min(max(0, self._steps - self._due) // STEPS_PER_LAG, self._max_lag)
        while len(self._reports) > lag:
            self._read(self._reports.popleft())

    def _read(self, report: _Report) -> None:
        report.transfer.__exit__(None, None, None)
        table = report.table * self._fabric.size
        samples, epochs, ahead = table[:3].round().astype(int).tolist()
        if tuple(samples) != report.shares or len(set(epochs)) > 1:
            raise LoopError(
                "the ranks have divided different batches in one step: call "
                "set_epoch() with the same epoch, and skip the same batches, on all"
            )
        each_pass = [count // self._batching.passes for count in samples]
        if self._steps >= self._due and self._balancer.observe(each_pass, table[3]):
            self._next, self._due = self._balancer.shares, self._steps + max(ahead)
            self._shares = self._shares_in(0)

    def close(self) -> None:
        while self._reports:
            self._reports.popleft().transfer.__exit__(None, None, None)

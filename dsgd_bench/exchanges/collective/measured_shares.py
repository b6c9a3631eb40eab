"""Exchange of compute times, from which all ranks derive the same batch shares.

The ranks exchange their times in a non-blocking all-reduce, and read each result
equally many steps later, so all of them change the shares in the same step. A change
applies from the first step that no rank has loaded ahead. Short steps share one
all-reduce, except at the start and after a change.
"""

from collections import deque
from contextlib import AbstractContextManager
from typing import NamedTuple

import numpy as np

from dsgd_bench.errors import LoopError
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.collective.batch_shares import Balancer, Floats, Shares
from dsgd_bench.exchanges.wire_format import exact
from dsgd_bench.fabric.base import Fabric

STEPS_PER_LAG = 8
"""The times are read at once after a change, and one step later for every 8 steps
without one, up to the largest lag."""

REPORT_SECONDS, MAX_REPORT_STEPS = 0.4, 8
"""Compute time and most steps in one all-reduce, which delay a change by as much."""


class _Report(NamedTuple):
    """An all-reduce in flight, which describes the steps up to step `last`.

    `table` has a row for each step, and a last one for the steps loaded ahead. It has a
    column for each rank, and a last one for the checksum of the step's batch.
    """

    table: Floats
    transfer: AbstractContextManager[None]
    checksums: Floats
    last: int


class ShareExchange:
    """A `Balancer` on every rank, which is fed with the compute times of all ranks.

    Parameters
    ----------
    balancer : Balancer
        A new balancer, with the same arguments on all ranks.
    state : CheckpointState
        Holds the measurements. They are complete between steps if `max_lag` is 0.
    max_lag : int
        Most steps after which an all-reduce is read, and by which a rank can thus lead.

    Attributes
    ----------
    shares : tuple of int
        The number of samples of each rank in the next step.
    """

    def __init__(
        self,
        fabric: Fabric,
        balancer: Balancer,
        state: CheckpointState,
        max_lag: int = 0,
    ) -> None:
        self._fabric, self._balancer, self._max_lag = exact(fabric), balancer, max_lag
        state.keep("balancer", balancer.state)
        self._own = state.keep("unreported steps", np.zeros((MAX_REPORT_STEPS, 2)))
        start = np.array([[state.step], [state.step], [0.0]])
        schedule = state.keep("report schedule", start)
        self._changed_at, self._reported_at, self._report_steps = schedule
        self._steps, self._ahead = state.step, 0
        self._reports: deque[_Report] = deque()
        self.shares = self._next = balancer.shares

    def shares_after(self, steps: int) -> Shares:
        """Return the shares of the step that follows `steps` further steps."""
        is_due = self._steps + steps >= self._changed_at.item()
        return self._next if is_due else self.shares

    def record(self, seconds: float, ahead: int = 0, checksum: int = 0) -> None:
        """Record a step of this rank, and update `shares`; collective.

        Parameters
        ----------
        seconds : float
            The compute time, or 0 if the step did not use `shares`.
        ahead : int
            Number of further steps for which this rank has already taken its share.
        checksum : int
            A number below 2^32 that identifies the global batch.

        Raises
        ------
        LoopError
            If the ranks have passed different checksums for a step.
        """
        if self._fabric.size == 1:
            return
        self._own[self._unreported] = seconds, checksum
        self._steps += 1
        self._ahead = max(self._ahead, ahead)
        calm = max(0, self._steps - int(self._changed_at.item())) // STEPS_PER_LAG
        if not calm or self._unreported >= self._report_steps.item():
            self._report()
        self.shares, lag = self.shares_after(0), min(calm, self._max_lag)
        while self._reports and self._reports[0].last + lag <= self._steps:
            self._learn(self._receive())

    @property
    def _unreported(self) -> int:
        return self._steps - int(self._reported_at.item())

    def _report(self) -> None:
        fabric, (seconds, checksums) = self._fabric, self._own[: self._unreported].T
        table = np.zeros((len(seconds) + 1, fabric.size + 1))
        # The other ranks leave this column at zero, so their average holds all columns.
        table[:, fabric.rank] = fabric.size * np.append(seconds, self._ahead)
        table[:-1, -1] = checksums
        with fabric.ledger.traffic.growing(0.0):
            transfer = fabric.averaging(table.reshape(-1))
            transfer.__enter__()
        self._reports.append(_Report(table, transfer, checksums.copy(), self._steps))
        self._reported_at[:] = self._steps

    def _receive(self) -> _Report:
        """Complete the oldest report, and check that the ranks agree on its steps."""
        report = self._reports.popleft()
        with self._fabric.ledger.traffic.growing(0.0):
            report.transfer.__exit__(None, None, None)
        if np.abs(report.table[:-1, -1] - report.checksums).max() > 0.01:
            raise LoopError(
                "the ranks have divided different batches in one step: call "
                "set_epoch() with the same epoch, and skip the same batches, on all"
            )
        return report

    def _learn(self, report: _Report) -> None:
        balancer, (*times, ahead) = self._balancer, report.table[:, :-1]
        longest = max(times[-1].max(), REPORT_SECONDS / MAX_REPORT_STEPS)
        self._report_steps[:] = round(REPORT_SECONDS / longest)
        recorded = [
            balancer.record(seconds)
            for step, seconds in enumerate(times, report.last - len(times))
            if step >= self._changed_at.item()
        ]
        if any(recorded) and balancer.adapt():
            self._next = balancer.shares
            self._changed_at[:] = self._steps + round(ahead.max())
            self.shares = self.shares_after(0)

    def close(self) -> None:
        """Exchange and check the remaining steps; collective."""
        if self._unreported:
            self._report()
        while self._reports:
            self._receive()


class MeasuredShares(ShareExchange):
    """The exchange of an algorithm in a study, whose ranks load no batch ahead.

    `batch` is the mean number of samples per rank, `limit` the largest, and `least`
    the smallest.
    """

    def __init__(
        self,
        fabric: Fabric,
        batch: int,
        limit: int | None,
        state: CheckpointState,
        least: int = 1,
    ) -> None:
        balancer = Balancer(batch * fabric.size, fabric.size, limit, least)
        super().__init__(fabric, balancer, state)

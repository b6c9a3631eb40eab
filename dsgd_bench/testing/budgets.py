"""Step budgets for contracts, including budgets that keep ranks in lockstep."""

import random

from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.testing.violations import ContractError
from dsgd_bench.trial.budget import Budget

THREAD_TIMEOUT_SECONDS = 60.0
"""Seconds within which even a loaded machine is expected to schedule a thread."""


class FixedSteps:
    """`Budget` of a fixed number of steps per rank, for asynchronous ranks too."""

    def __init__(self, steps: int) -> None:
        self._steps = steps
        self.epochs = 0.0

    def allows_step(self, steps: int, elapsed: float) -> bool:
        """Return whether this rank takes another step."""
        del elapsed
        return steps < self._steps


class LockstepBudget(FixedSteps):
    """Fixed step budget with a barrier and at least one averaging per step.

    When ranks share cores, the OS scheduler could otherwise let one rank take all its
    steps before another starts, or before its own communication thread has averaged
    even once.
    """

    def __init__(self, steps: int, fabric: Fabric, algorithm: Algorithm) -> None:
        super().__init__(steps)
        self._fabric = fabric
        self._waits = algorithm.free_running and fabric.size > 1

    def allows_step(self, steps: int, elapsed: float) -> bool:
        while self._waits and self._fewest_averagings() < steps:
            self._fabric.pause(1e-4)
        self._fabric.barrier()
        return super().allows_step(steps, elapsed)

    def _fewest_averagings(self) -> int:
        """Return the fewest that any rank has started, ignoring passive ranks."""
        counts = self._fabric.gather(self._fabric.ledger.exchanges.total())
        return min(filter(None, counts), default=0)


class HeadStartBudget(LockstepBudget):
    """`LockstepBudget` in which a random rank finishes each step before the rest begin.

    The OS scheduler may release the ranks from every barrier in the same order. Shared
    AD-PSGD then never uses an edge between two ranks that others always average first.
    The algorithm must wait for no other rank.
    """

    def __init__(self, steps: int, fabric: Fabric, algorithm: Algorithm) -> None:
        super().__init__(steps, fabric, algorithm)
        self._random = random.Random(0)  # all ranks draw the same sequence
        self._is_first = False

    def allows_step(self, steps: int, elapsed: float) -> bool:
        if self._is_first:  # the others have waited for this rank's step
            self._fabric.barrier()
        if not super().allows_step(steps, elapsed):
            return False
        self._is_first = self._random.randrange(self._fabric.size) == self._fabric.rank
        if not self._is_first:
            self._fabric.barrier()
        return True


class ThreadPacedBudget:
    """Budget wrapper that waits until the communication thread applies all gradients.

    A single worker matches sequential SGD only while that thread keeps up, which the OS
    scheduler does not guarantee on a loaded machine.
    """

    def __init__(self, budget: Budget, fabric: Fabric) -> None:
        self._budget, self._fabric = budget, fabric
        self._started = False

    @property
    def epochs(self) -> float:
        """Number of completed epochs."""
        return self._budget.epochs

    def allows_step(self, steps: int, elapsed: float) -> bool:
        """Return whether this rank takes another step."""
        if self._started:  # the first step starts the thread
            self._await_pass()
            self._await_pass()  # the first pass may have started before the gradient
        self._started = True
        return self._budget.allows_step(steps, elapsed)

    def _await_pass(self) -> None:
        timers, started = self._fabric.ledger.overlapped, self._fabric.now()
        update_seconds = timers.update
        while timers.update == update_seconds:
            if self._fabric.now() - started > THREAD_TIMEOUT_SECONDS:
                raise ContractError(
                    "its communication thread updated no model for "
                    f"{THREAD_TIMEOUT_SECONDS:g} s"
                )
            self._fabric.pause(1e-4)

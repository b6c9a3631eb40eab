"""Training budgets, which end a run after given steps, samples, epochs or seconds.

Termination uses no collectives. Synchronous ranks stop at a last step that rank 0
announces. Asynchronous ranks check the clock or a shared gradient counter.
"""

import math
from collections.abc import Callable
from typing import Protocol

from dsgd_bench.exchanges.termination import NEVER, REPORT_FRACTION, TerminationCounters
from dsgd_bench.spec.trial import BudgetSpec, Trial

COUNT_PERIOD_SECONDS = 0.01
"""Seconds after which an asynchronous rank adds its steps to the shared counter."""

STRAGGLER_FACTOR = 1.5
"""Ratio of a worker's step time to the workers' mean from which it may pause early."""

LONG_ENOUGH = 1
"""The last step that an asynchronous rank announces to end a `LengthenedBudget`. A
requested stop is announced as step 0."""


class StepBudget(Protocol):
    """The decision whether a rank goes on, and its count of the completed epochs."""

    @property
    def epochs(self) -> float:
        """Epochs completed by all ranks together, as far as this rank knows."""

    def allows_step(self, steps: int, elapsed: float) -> bool:
        """Return whether to take another step, given this rank's steps and seconds."""


class Budget:
    """The budget of one rank.

    Parameters
    ----------
    settings : BudgetSpec
        The limits; the first one reached ends the run. `steps` is per rank, so an
        asynchronous run ends after that many gradients per rank on average. Tokens must
        have been converted with `BudgetSpec.in_samples`.
    counters : TerminationCounters
        Shared control words: the announced last step and the gradient counter.
    batch : float
        Samples per gradient.
    epoch : int
        Samples per epoch.
    workers : int
        Number of ranks that compute gradients; rank 0 is one of them.
    absent : int
        Number of failed workers. The others take over their share of the `steps`.
    synchronous : bool
        Whether all ranks must take the same number of steps.
    counted : bool
        Whether to keep `epochs` up to date even if no limit needs the shared counter.
    lead : callable
        Returns the number of steps by which another rank of a synchronous algorithm may
        be ahead of rank 0, which is known once the algorithm has created its resources.
        The last step is announced that far ahead, so that no worker has passed it.
    stop : callable, optional
        Called on rank 0; returns whether to stop before the budget is exhausted. Must
        be None on all ranks or on none.
    step : int
        Steps that this rank had already taken, if the run is resumed.
    expired : callable, optional
        Returns whether to end as if the time limit had passed. All ranks must see the
        same answer, so only the simulator can provide it.
    announces_end : bool
        Whether the asynchronous rank that completes the last gradient tells the others.
        A slow rank otherwise learns of the end one step late, while the others wait.
        A straggler then also begins no step that would outlast the budget.

    Attributes
    ----------
    epochs : float
        Epochs completed by all ranks together, as far as this rank knows.
    stopped : bool
        Whether this rank ended, or announced the end, because a stop was requested.
    """

    def __init__(  # noqa: PLR0913 (the arguments are independent run parameters)
        self,
        settings: BudgetSpec,
        counters: TerminationCounters,
        *,
        batch: float,
        epoch: int,
        workers: int,
        synchronous: bool,
        absent: int = 0,
        counted: bool = True,
        lead: Callable[[], int] = lambda: 1,
        stop: Callable[[], bool] | None = None,
        step: int = 0,
        expired: Callable[[], bool] | None = None,
        announces_end: bool = False,
    ) -> None:
        size = workers
        self._gradients = gradient_limit(settings, workers + absent, batch, epoch)
        self._seconds = settings.seconds or math.inf
        self._counters, self._rank, self._size = counters, counters.rank, size
        self._lead, self._surplus = lead, counters.counted - step * size
        self._epochs_per_gradient = batch / epoch
        self._synchronous = synchronous
        self._counted = counted or self._gradients < math.inf
        self._announced, self._announces_end = False, announces_end
        steps_per_report = REPORT_FRACTION * self._gradients / size
        self._report_every = max(1.0, steps_per_report)
        self._counted_steps, self._counted_at = step, -math.inf
        self._first_step, self._started_at = step, 0.0
        self.epochs = counters.counted * self._epochs_per_gradient
        self._stop, self._expired = stop, expired
        self.stopped = False

    @property
    def seconds(self) -> float:
        """The time limit."""
        return self._seconds

    def allows_step(self, steps: int, elapsed: float) -> bool:
        """Return whether this rank should take another step."""
        if self._expired is not None and self._expired():
            self._seconds = 0.0
        if self._synchronous:
            return self._allows_synchronous_step(steps, elapsed)
        if steps == self._first_step:
            self._started_at = elapsed
        if not self._allows_asynchronous_step(steps, elapsed):
            return False
        return not (self._announces_end and self._would_delay_pause(steps, elapsed))

    def allows_step_until(self, steps: int, elapsed: float, *, is_enough: bool) -> bool:
        """Like `allows_step`, but end the run once it `is_enough` for one worker.

        That is rank 0 in a synchronous run. Otherwise it is the last worker, since
        studies usually slow down the first.
        """
        if self._synchronous:
            self._seconds = 0.0 if is_enough else self._seconds
        elif self._counters.last_step() == LONG_ENOUGH:
            return False
        elif is_enough and self._rank == self._size - 1:
            self._counters.announce(LONG_ENOUGH)
            return False
        return self.allows_step(steps, elapsed)

    def _allows_synchronous_step(self, steps: int, elapsed: float) -> bool:
        gradients = steps * self._size + self._surplus
        self.epochs = gradients * self._epochs_per_gradient
        if gradients >= self._gradients:
            self.stopped = False  # the budget ran out no later than the requested stop
            return False
        if self._seconds == math.inf and self._stop is None:
            return True
        if self._rank == 0 and not self._announced:
            self.stopped = self._stop_requested()
            if self.stopped or elapsed >= self._seconds:
                self._announced = True
                self._counters.announce(steps + self._lead())
        return steps < self._counters.last_step()

    def _allows_asynchronous_step(self, steps: int, elapsed: float) -> bool:
        if elapsed >= self._seconds:
            return False
        if self._stop is not None and self._poll_stop():
            return False
        if self._announces_end and self._counters.last_step() != NEVER:
            return False
        if not self._counted:  # avoid counter traffic that no setting needs
            return True
        unreported = steps - self._counted_steps
        early = elapsed < self._counted_at + COUNT_PERIOD_SECONDS
        if unreported == 0 or (early and unreported < self._report_every):
            return True
        total = self._counters.count(unreported, self._gradients)
        self._counted_steps, self._counted_at = steps, elapsed
        self.epochs = total * self._epochs_per_gradient
        if self._announces_end and self._counters.has_reached_limit:
            self._counters.announce(0)
        return total < self._gradients

    def _would_delay_pause(self, steps: int, elapsed: float) -> bool:
        """Return whether this rank is a straggler whose next step would end too late.

        All workers would wait for that step. The fastest worker is never a straggler,
        so the budget is still used up.
        """
        counted_at, total = self._counters.latest_count
        own_gradients = steps - self._first_step
        all_gradients = total - self._counters.counted
        if not 0 < STRAGGLER_FACTOR * own_gradients * self._size < all_gradients:
            return False
        seconds_per_gradient = (counted_at - self._started_at) / all_gradients
        pause_at = counted_at + (self._gradients - total) * seconds_per_gradient
        step_seconds = (elapsed - self._started_at) / own_gradients
        return elapsed + step_seconds > pause_at

    def announce_stop(self) -> None:
        """On rank 0, announce a requested stop in the middle of an asynchronous step.

        A worker that keeps abandoning gradients may not end a step until the others
        have stopped.
        """
        if not self._synchronous and self._stop is not None:
            self._poll_stop()

    def _stop_requested(self) -> bool:
        return self._stop is not None and self._stop()

    def _poll_stop(self) -> bool:
        """Check for an announced stop; on rank 0, announce one if it is requested."""
        if self._rank == 0 and (self._announced or self._stop_requested()):
            if not self._announced:
                self._counters.announce(0)
            self._announced = self.stopped = True
        else:
            self.stopped = self._counters.last_step() not in (NEVER, LONG_ENOUGH)
        return self.stopped


class LengthenedBudget:
    """A time limit that ends early once the run has enough seconds and steps.

    One worker decides that from its own steps, because a shared counter would make
    asynchronous workers wait for the network.

    Parameters
    ----------
    limit : Budget
        The time limit.
    seconds, steps : float, int
        The run ends when it has both.
    min_steps : int
        Steps that the deciding worker takes even beyond the time limit.
    """

    def __init__(
        self, limit: Budget, seconds: float, steps: int, min_steps: int = 0
    ) -> None:
        self._min_steps = min_steps
        self._limit, self._seconds, self._steps = limit, seconds, steps

    @property
    def epochs(self) -> float:
        """See `StepBudget`."""
        return self._limit.epochs

    def allows_step(self, steps: int, elapsed: float) -> bool:
        """Return whether this rank should take another step."""
        is_enough = steps >= self._steps and elapsed >= self._seconds
        if self._min_steps:  # one worker ends the run, so that none is left alone
            is_late = elapsed >= self._limit.seconds
            is_enough = is_enough or (is_late and steps >= self._min_steps)
            elapsed = 0.0
        return self._limit.allows_step_until(steps, elapsed, is_enough=is_enough)


class ServerBudget:
    """The budget of a parameter server, which runs until the last worker has left.

    Parameters
    ----------
    epochs_per_message : float
        Fraction of an epoch that one message, which is one gradient, represents.

    Attributes
    ----------
    epochs : float
        Epochs served so far.
    stopped : bool
        Always False, since a server ends only when its workers do.
    """

    stopped = False

    def __init__(self, epochs_per_message: float) -> None:
        self._epochs_per_message = epochs_per_message
        self.epochs = 0.0

    def allows_step(self, steps: int, _elapsed: float) -> bool:
        """Update `epochs` from the `steps` messages served, and return True."""
        self.epochs = steps * self._epochs_per_message
        return True


def gradient_limit(
    settings: BudgetSpec, workers: int, batch: float, epoch: int
) -> float:
    """Return the gradients of all workers that a budget in samples allows."""
    limits = [settings.steps * workers] if settings.steps else []
    if settings.samples:
        limits.append(math.ceil(settings.samples / batch))
    if settings.epochs:
        limits.append(math.ceil(settings.epochs * epoch / batch))
    return min(limits, default=math.inf)


def step_limits(trial: Trial, workers: int, epoch: int) -> list[float]:
    """Convert each limit of the budget, except seconds, to steps per worker.

    `epoch` is the number of samples per epoch.
    """
    budget = trial.budget.in_samples(trial.problem, trial.mpi_ranks)
    samples = workers * trial.mean_step_batch
    limits = [float(budget.steps)] if budget.steps else []
    limits += [budget.samples / samples] if budget.samples else []
    return limits + ([budget.epochs * epoch / samples] if budget.epochs else [])


def budget_epochs(trial: Trial, workers: int, epoch: int) -> float:
    """Return the epochs after which the budget ends, unless its time ends earlier."""
    steps = min(step_limits(trial, workers, epoch), default=math.inf)
    return steps * workers * trial.mean_step_batch / epoch


def total_samples(trial: Trial, workers: int, epoch: int) -> float | None:
    """Return the total number of samples that a trial's workers process.

    Returns None if the budget has a time limit. `epoch` is the samples per epoch.
    """
    if trial.budget.seconds:
        return None
    steps = min(step_limits(trial, workers, epoch), default=0.0)
    return steps * workers * trial.mean_step_batch

"""Roll-back to a checkpoint, computed from the trace of a run without failures.

With spare nodes, a job that resumes exactly from its checkpoint takes the same steps as
one that never failed, only later. Roll-back is therefore a change of the time axis. It
is exact for a synchronous algorithm at constant speeds, and an estimate otherwise.

Trials that differ only in their roll-back share one training. For given events, Daly's
interval assumes their mean rate over the run, or over the whole list if it is longer.
"""

import math
from bisect import bisect_left
from itertools import accumulate, chain, islice
from typing import TYPE_CHECKING, NamedTuple

import numpy as np
from msgspec import structs

from dsgd_bench.slowdowns.failures import FailureSchedule
from dsgd_bench.spec.target_margins import average_margins

if TYPE_CHECKING:
    from dsgd_bench.trace.reader import Trace
    from dsgd_bench.trace.time_to_target import TimeToTarget

MAX_FAILURES = 100_000
"""Number of failures after which an unfinished job that rolls back is given up."""

LONGEST_INTERVAL_SECONDS = 1e18
"""A finite stand-in for the checkpoint interval of a job that writes none."""


class RollbackAttempt(NamedTuple):
    """The time from one failure to the next, in elapsed seconds.

    The job restarts from `start` to `resumed`, and then trains from its checkpoint
    number `checkpoint`. `resumed` is `end` if it fails again while it restarts.
    """

    start: float
    resumed: float
    end: float
    checkpoint: int


class Rollback:
    """The course of a job that returns to its last checkpoint after every failure.

    Parameters
    ----------
    schedule : FailureSchedule
        The failures, and the costs of checkpoints and restarts. A spare takes the
        place of a failed worker at once, and can fail in turn.
    training : float
        Seconds that the job needs without failures and checkpoints.
    limit : float
        Elapsed seconds after which the job is stopped.

    Attributes
    ----------
    end : float
        Elapsed seconds at which the job finishes or is stopped.
    """

    def __init__(
        self, schedule: FailureSchedule, training: float, limit: float = math.inf
    ) -> None:
        self._interval = min(schedule.checkpoint_interval, LONGEST_INTERVAL_SECONDS)
        self._cost = schedule.checkpoint_seconds
        self.attempts: list[RollbackAttempt] = []
        failures = (change.at for change in schedule.transitions(limit))
        start, restart, checkpoint = 0.0, 0.0, 0
        for end in islice(chain(failures, [limit]), MAX_FAILURES):
            attempt = RollbackAttempt(start, min(start + restart, end), end, checkpoint)
            self.attempts.append(attempt)
            if self._time_within(attempt, training) <= end:
                break
            checkpoint, _ = self._position(attempt, end)
            start, restart = end, schedule.restart_seconds
        last = self.attempts[-1]
        self.end = min(self._time_within(last, training), last.end)
        reached = (self.progress(each, each.end) for each in self.attempts[:-1])
        self._furthest = list(accumulate(reached, max))

    def elapsed(self, training: float) -> float:
        """Return when the job first has `training` seconds of progress, or infinity."""
        attempt = self.attempts[bisect_left(self._furthest, training)]
        time = self._time_within(attempt, training)
        return time if time <= self.end else math.inf

    def progress(self, attempt: RollbackAttempt, time: float) -> float:
        """Return the seconds of training that the model holds at a time."""
        checkpoint, since = self._position(attempt, time)
        return checkpoint * self._interval + min(since, self._interval)

    def checkpoint_seconds(self, attempt: RollbackAttempt, time: float) -> float:
        """Return the time spent on the checkpoints that lead to the model at a time."""
        checkpoint, since = self._position(attempt, time)
        return checkpoint * self._cost + max(since - self._interval, 0.0)

    def _position(self, attempt: RollbackAttempt, time: float) -> tuple[int, float]:
        """Return the number of the last complete checkpoint, and the seconds since."""
        ran = max(time - attempt.resumed, 0.0)
        written, since = divmod(ran, self._interval + self._cost)
        return attempt.checkpoint + int(written), since

    def _time_within(self, attempt: RollbackAttempt, training: float) -> float:
        """Return when an attempt would have a given progress if it did not fail."""
        remaining = training - attempt.checkpoint * self._interval
        checkpoints = max(math.ceil(remaining / self._interval) - 1, 0)
        return attempt.resumed + remaining + checkpoints * self._cost


def schedule_of(trace: "Trace") -> FailureSchedule:
    """Return the failure schedule of a trace's trial, without loading its algorithm."""
    workers = int(np.count_nonzero(trace["serves"] == 0.0))
    trial, duration = trace.trial, float(np.nanmax(trace["elapsed"], initial=0.0))
    return FailureSchedule(
        trial.failures, seed=trial.seed, workers=workers, duration=duration
    )


def rollback_of(trace: "Trace") -> Rollback:
    """Return the course of a run that rolls back, within its budget of seconds."""
    stored = trace.time_to_target
    crossings = (stored, stored.sustained) if stored else ()
    times = [each.seconds or 0.0 for each in crossings if each]
    ends = np.array([*trace["elapsed"], *trace["moment_time"], *times])
    training = float(ends[np.isfinite(ends)].max(initial=0.0))
    budget = trace.trial.budget.seconds or math.inf
    return Rollback(schedule_of(trace), training, max(budget, training))


def on_elapsed_clock(trace: "Trace", rollback: Rollback) -> "Trace":
    """Return a trace with the times at which its models exist under roll-back.

    Evaluation points that the job does not get to are dropped. The steps keep their
    times.
    """
    times = np.array([rollback.elapsed(time) for time in trace["moment_time"]])
    result = trace.with_evaluation_times(times)
    if stored := trace.time_to_target:
        result.time_to_target = _delayed(stored, rollback)
        is_met = result.time_to_target.seconds is not None
    else:
        is_met = bool((average_margins(trace.trial.measure, result) <= 0.0).any())
    if trace.status == "reached" and not is_met:
        result.status = "exhausted"
        result.reason = "roll-backs used up the budget before the target"
    return result


def _delayed(target: "TimeToTarget", rollback: Rollback) -> "TimeToTarget":
    def elapsed(seconds: float | None) -> float | None:
        time = math.inf if seconds is None else rollback.elapsed(seconds)
        return time if time < math.inf else None

    seconds = elapsed(target.seconds)
    delayed = structs.replace(
        target,
        seconds=seconds,
        free_average=elapsed(target.free_average),
        sustained=target.sustained and _delayed(target.sustained, rollback),
    )
    if seconds is None:
        return structs.replace(
            delayed, resolution=None, spacing=None, samples=None, rule=None
        )
    return delayed

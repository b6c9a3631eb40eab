"""The decision to run or skip a trial, and the outcome of running it.

`runner` and `inside_job` share this logic, so that a study behaves the same whether it
launches its ranks or runs inside an existing MPI job.
"""

import enum
from dataclasses import dataclass
from pathlib import Path

from dsgd_bench.io.trial_folder import TrialFolder, TrialOutcome
from dsgd_bench.spec.job import Job
from dsgd_bench.study import stopping


@dataclass(frozen=True)
class TrialResult:
    """Outcome of one run of a trial: finished, stopped, or failed with a reason."""

    outcome: TrialOutcome
    reason: str = ""


FINISHED = TrialResult(TrialOutcome.FINISHED)
STOPPED = TrialResult(TrialOutcome.STOPPED)


def failed(reason: str) -> TrialResult:
    """Return the outcome of a trial that failed for `reason`."""
    return TrialResult(TrialOutcome.FAILED, reason)


class Decision(enum.Enum):
    """Action to take for the next trial."""

    RUN = enum.auto()
    ALREADY_FINISHED = enum.auto()
    """The trial has already finished."""

    LOCKED = enum.auto()
    """Another dsgd-bench process has locked the trial's folder."""

    ALREADY_FAILED = enum.auto()
    """The trial failed in another dsgd-bench process after this run started."""

    JOB_ENDING = enum.auto()
    """The enclosing batch job is about to end."""


def decide(job: Job, folder: TrialFolder, since: float, *, acquired: bool) -> Decision:
    """Decide whether to run a trial; `acquired` is true if this process holds its lock.

    A trial that failed after the time `since` is not retried. Otherwise every element
    of a job array would attempt the same failing trial in turn.
    """
    if folder.outcome == TrialOutcome.FINISHED:
        return Decision.ALREADY_FINISHED
    if not acquired:
        return Decision.LOCKED
    if modified_since(folder.error, since):
        return Decision.ALREADY_FAILED
    return (
        Decision.JOB_ENDING
        if stopping.is_stop_due(job.machine.stop_margin)
        else Decision.RUN
    )


def modified_since(marker: Path, since: float) -> bool:
    """Return whether a marker file was modified after `since` (file system time)."""
    try:
        return marker.stat().st_mtime > since
    except OSError:
        return False

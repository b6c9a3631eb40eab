"""The decision to run or skip a trial, and the outcome of running it.

`runner` and `inside_job` share this logic, so that a study behaves the same whether it
launches its ranks or runs inside an existing MPI job.
"""

import enum
from dataclasses import dataclass
from pathlib import Path

from dsgd_bench.io.trial_folder import Outcome, TrialFolder
from dsgd_bench.spec.job import Job
from dsgd_bench.study import stopping


@dataclass(frozen=True)
class Ended:
    """Outcome of one run of a trial: finished, stopped, or failed with a reason."""

    outcome: Outcome
    reason: str = ""


FINISHED, STOPPED = Ended(Outcome.FINISHED), Ended(Outcome.STOPPED)


def failed(reason: str) -> Ended:
    """Return the outcome of a trial that failed for `reason`."""
    return Ended(Outcome.FAILED, reason)


class Decision(enum.Enum):
    """Action to take for the next trial."""

    RUN = enum.auto()
    SKIP = enum.auto()
    """The trial has already finished."""

    LEAVE = enum.auto()
    """Another dsgd-bench process has locked the trial's folder."""

    GIVE_UP = enum.auto()
    """The trial failed in another dsgd-bench process after this run started."""

    STOP = enum.auto()
    """The enclosing batch job is about to end."""


def decide(job: Job, folder: TrialFolder, since: float, *, ours: bool) -> Decision:
    """Decide whether to run a trial; `ours` is true if this process holds its lock.

    A trial that failed after the time `since` is not retried. Otherwise every element
    of a job array would attempt the same failing trial in turn.
    """
    if folder.outcome == Outcome.FINISHED:
        return Decision.SKIP
    if not ours:
        return Decision.LEAVE
    if marked_since(folder.error, since):
        return Decision.GIVE_UP
    return Decision.STOP if stopping.due(job.machine.stop_margin) else Decision.RUN


def marked_since(mark: Path, since: float) -> bool:
    """Return whether a marker file was modified after `since` (file system time)."""
    try:
        return mark.stat().st_mtime > since
    except OSError:
        return False

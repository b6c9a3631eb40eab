"""The forms of a benchmark's algorithms that have failed on this machine.

A form that crashes or hangs once is likely to do so again, and each hang costs a time
limit. Its other trials at that size are therefore recorded as failed, and not run.
A fault of the machine counts against a form only until the next job.
"""

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from functools import cached_property

from msgspec import structs

from dsgd_bench.config.identity import trial_id
from dsgd_bench.host import shared_memory
from dsgd_bench.io import files, machine_faults
from dsgd_bench.io.trial_folder import (
    INTERRUPTED,
    KILLS,
    NOT_RUN,
    TrialFolder,
    TrialOutcome,
)
from dsgd_bench.spec.trial import SlowdownSpec, Trial
from dsgd_bench.study import lock
from dsgd_bench.trace.trials import TrialLocator

MAX_KILLS = 3
"""Consecutive jobs that end in a trial without any record, after which it has failed.

Some launchers answer Ctrl-C and a library's abort alike, with SIGKILL to all processes.
"""


class FailedForms:
    """The failures among the trials of a study.

    Parameters
    ----------
    since : float
        Time of the file system before which failures do not count.
    """

    def __init__(
        self, planned: Sequence[Trial], places: TrialLocator, since: float
    ) -> None:
        self._planned, self._places, self._since = planned, places, since

    def find_failure(self, trial: Trial) -> TrialFolder | None:
        """Return the folder in which the form of a trial has failed, if any.

        A trial that had finished before its ranks failed is the last choice.
        """
        if not _is_guarded(trial):
            return None
        failures = (
            folder
            for folder in self._folders.get(identify_form(trial), ())
            if folder.has_failed_since(self._since) and folder.reason != NOT_RUN
        )
        return min(failures, key=lambda folder: folder.is_settled, default=None)

    @cached_property
    def _folders(self) -> dict[str, list[TrialFolder]]:
        folders = defaultdict(list)
        for trial in filter(_is_guarded, self._planned):
            folders[identify_form(trial)].append(self._places.of(trial))
        return folders


def describe_left_out(failure: TrialFolder | None) -> str:
    """Return the failure reason of a trial that is not run because of `failure`.

    Reports show no reason for a finished trial, so the next trial takes over its cause.
    """
    if failure and failure.is_settled:
        return f"after the end of trial {failure.name}, {failure.reason}"
    return NOT_RUN


def count_kills(folder: TrialFolder) -> int:
    """Return how many runs of a trial in a row have ended without any record."""
    is_unexplained = (
        folder.outcome == TrialOutcome.MISSING and not folder.error.exists()
    )
    if not (is_unexplained and folder.job.exists()):
        return 0
    with suppress(OSError, ValueError):
        return 1 + int(files.read_text(folder.path / KILLS))
    return 1


def record_kills(folder: TrialFolder, count: int) -> None:
    """Keep the result of `count_kills` in a folder that was cleared for a new run."""
    if count:
        with suppress(OSError):
            files.write_text(folder.path / KILLS, f"{count}\n")


def fail_if_often_killed(folder: TrialFolder) -> None:
    """Record a failure if `MAX_KILLS` jobs in a row have ended in a trial."""
    if count_kills(folder) >= MAX_KILLS and not lock.is_leased(folder.path):
        folder.fail(
            f"all ranks were killed during this trial in {MAX_KILLS} jobs in a row: "
            "the cause is in the output of those jobs"
        )


def find_machine_fault(
    folder: TrialFolder, before: float
) -> machine_faults.MachineFault | None:
    """Return the fault that ended a trial before a time, unless it evidently lasts."""
    if not folder.has_failed or folder.has_failed_since(before):
        return None
    failure = machine_faults.read_failure(folder.reason)
    free = shared_memory.free_bytes()
    return None if free is not None and free < failure.shared_bytes else failure.fault


def excuse(folder: TrialFolder) -> None:
    """Turn a failure into an interruption, so that the trial and its form run again."""
    with suppress(OSError):
        files.write_text(folder.error, f"{INTERRUPTED}: {folder.reason}\n")


def _is_guarded(trial: Trial) -> bool:
    return trial.benchmark is not None and trial.network is None


def identify_form(trial: Trial) -> str:
    """Return a key that all conditions and repeats of a form share at one size."""
    first_seed = trial.seed - trial.repeat
    return trial_id(
        structs.replace(trial, slowdown=SlowdownSpec(), seed=first_seed, repeat=0)
    )

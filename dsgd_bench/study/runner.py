"""The study runner, which runs trials in sequence and skips finished ones.

This process starts the ranks of each trial with the machine's launcher. If it is itself
a rank of an MPI job, all ranks run the trials together: see `inside_job`. The state of
a trial is stored in its folder: see `trials`.
"""

import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property, partial
from pathlib import Path
from typing import Protocol

from msgspec import structs

from dsgd_bench import trace
from dsgd_bench.config import inputs, naming
from dsgd_bench.errors import ConfigError, DsgdError, HangError, TraceError
from dsgd_bench.host import cma, processes, shared_memory
from dsgd_bench.io import files, input_files, printing
from dsgd_bench.io.trial_folder import TrialFolder, TrialOutcome, list_shards
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study import (
    capacity,
    job_snapshot,
    launch,
    lock,
    plan,
    rank_process,
    stale_segments,
    stopping,
)
from dsgd_bench.study.decision import (
    FINISHED,
    STOPPED,
    Decision,
    TrialResult,
    decide,
    failed,
    modified_since,
)
from dsgd_bench.study.watchdog import HeartbeatMonitor
from dsgd_bench.trace import trials
from dsgd_bench.trace.trials import TrialLocator

LOCKED_MESSAGE = "is being run by another dsgd-bench process"

LOG_TAIL_LINES = 12
"""Lines of a failed trial's log that are shown."""

POLL_SECONDS = 0.1
"""Seconds between polls for trials that helper processes have finished."""

TrialExecutor = Callable[[Job, TrialFolder], TrialResult]
"""A function that runs one trial in its folder and returns the outcome."""


class StudyDisplay(Protocol):
    """Progress display for a study."""

    def starting(self, trial: Trial, number: int, of: int, /) -> None:
        """Announce the next trial, which is trial `number` out of `of`."""

    def evaluating(self, done: int, of: int, /) -> None:
        """Show how many of its evaluation points the trial has evaluated."""

    def ended(self, trial: Trial, outcome: str, /) -> None:
        """Show the outcome: ``finished``, ``skipped``, ``stopped`` or an error."""


@dataclass
class StudyOutcome:
    """Outcomes of the trials in one run of a study.

    Attributes
    ----------
    folder : Path
        The study's results folder.
    since : float
        Start time of this run, by the file system's clock.
    machine : Machine
        The machine on which the trials run.
    finished : int
        Number of trials that this run finished.
    skipped : list of Trial
        Trials that had already finished.
    locked : int
        Number of trials that another dsgd-bench process is running.
    failed : list of (Trial, str)
        Trials that failed, each with its reason.
    stopped : list of Trial
        Trials that were stopped or not started because the batch job is ending.
    latest : dict of int to str
        Number of ranks -> folder name of the last such trial that this run finished.
    has_helpers : bool
        Whether helper processes also run trials, which count as part of this run.
    """

    folder: Path
    since: float
    machine: Machine
    finished: int = 0
    skipped: list[Trial] = field(default_factory=list)
    locked: int = 0
    failed: list[tuple[Trial, str]] = field(default_factory=list)
    stopped: list[Trial] = field(default_factory=list)
    latest: dict[int, str] = field(default_factory=dict)
    has_helpers: bool = False

    def with_previous_trial(self, job: Job) -> Job:
        """Return `job` with `earlier` set to this run's last trial of the same size."""
        return structs.replace(job, earlier=self.latest.get(job.trial.ranks, ""))

    @cached_property
    def places(self) -> TrialLocator:
        """Lookup of each trial's results folder."""
        return TrialLocator(self.folder)


def run_study(
    study: Study,
    machine: Machine,
    results: Path,
    display: StudyDisplay,
    execute: TrialExecutor | None = None,
    helpers_alive: Callable[[], bool] | None = None,
) -> StudyOutcome:
    """Run every trial that is not finished.

    Parameters
    ----------
    study, machine : Study, Machine
        The study, and the machine on which it runs.
    results : Path
        Parent directory of the study's results folder.
    display : StudyDisplay
        Progress display.
    execute : callable, optional
        Runs one trial. The default starts its ranks with the machine's launcher.
    helpers_alive : callable, optional
        Returns whether helper processes are still working on the study. Their trials
        are waited for and count as part of this run.

    Raises
    ------
    ConfigError
        If the enclosing batch job has ended.
    LaunchError
        If the launcher cannot be found.
    TraceError
        If the results folder cannot be written.
    """
    outcome = begin_study(results / study.name, machine)
    outcome.has_helpers = helpers_alive is not None
    if execute is None:
        shared_memory.remove_leftovers()  # segments left by a run that was killed
        stale_segments.remove(machine)
    jobs = build_jobs(study, machine)
    remaining, retry = list(enumerate(jobs, 1)), True
    while remaining and retry:
        finished_before = outcome.finished
        # Checked before the trials, so that the last helper's results are not missed.
        helpers_busy = helpers_alive is not None and helpers_alive()
        remaining = [
            (number, job)
            for number, job in remaining
            if not _process_trial(
                job,
                (number, len(jobs)),
                outcome,
                display,
                execute or partial(launch_trial, display=display),
            )
        ]
        # Retry locked trials: if their owner has died, nobody else would run them.
        retry = outcome.finished > finished_before or helpers_busy
        if remaining and helpers_busy:
            time.sleep(POLL_SECONDS)
    outcome.locked = len(remaining)
    return outcome


def build_jobs(study: Study, machine: Machine) -> list[Job]:
    """Return the `Job` that is passed to the ranks of each trial, in study order."""
    max_ranks = max((trial.ranks for trial in study.trials), default=0)
    return [
        Job(study.name, trial, machine, largest=trial.ranks == max_ranks)
        for trial in study.trials
    ]


def _process_trial(
    job: Job,
    position: tuple[int, int],
    outcome: StudyOutcome,
    display: StudyDisplay,
    execute: TrialExecutor,
) -> bool:
    """Run or skip one trial; return False if another process has locked it."""
    trial = job.trial
    folder = outcome.places.of(trial)
    if folder.outcome == TrialOutcome.FINISHED:
        if outcome.has_helpers and modified_since(folder.ready, outcome.since):
            display.starting(trial, *position)
        pass_over(Decision.ALREADY_FINISHED, folder, outcome, trial, display)
        return True
    display.starting(trial, *position)
    try:
        with lock.lock_folder(folder.path) as acquired:
            decision = decide(job, folder, outcome.since, acquired=acquired)
            if decision is Decision.LOCKED and outcome.has_helpers:
                return False  # a helper will finish it before this run ends
            if decision is Decision.RUN:
                result = _run_locked_trial(
                    execute, outcome.with_previous_trial(job), folder
                )
                note(outcome, trial, result, display)
            else:
                pass_over(decision, folder, outcome, trial, display)
            return decision is not Decision.LOCKED
    except TraceError as error:  # affects only this folder, so continue with the rest
        note(outcome, trial, failed(str(error)), display)
    return True


def pass_over(
    decision: Decision,
    folder: TrialFolder,
    outcome: StudyOutcome,
    trial: Trial,
    display: StudyDisplay,
) -> None:
    """Record and display a trial that this process does not run."""
    by_a_helper = outcome.has_helpers and modified_since(folder.ready, outcome.since)
    if decision is Decision.ALREADY_FINISHED and by_a_helper:
        note(outcome, trial, FINISHED, display)
    elif decision is Decision.ALREADY_FINISHED:
        outcome.skipped.append(trial)
        display.ended(trial, "skipped")
    elif decision is Decision.LOCKED:
        display.ended(trial, LOCKED_MESSAGE)
    elif decision is Decision.ALREADY_FAILED:
        note(outcome, trial, failed(folder.reason), display)
    else:
        note(outcome, trial, STOPPED, display)


def _run_locked_trial(
    execute: TrialExecutor, job: Job, folder: TrialFolder
) -> TrialResult:
    """Run a trial in its locked folder and return the outcome."""
    try:
        job = with_verified_inputs(job, folder)
    except ConfigError as error:  # not recorded: the trial itself has not failed
        return failed(str(error))
    try:
        check_folder_writable(folder.path)
        return execute(job, folder)
    except TraceError as error:
        return failed(folder.first_failure_reason(str(error)))


def with_verified_inputs(job: Job, folder: TrialFolder) -> Job:
    """Verify the job's inputs, and redirect changed ones to their stored copies.

    Raises
    ------
    ConfigError
        If an input has changed since the study was read, and there is no copy.
    """
    copies = inputs.verify(job.trial, job_snapshot.input_store(folder.path.parent))
    input_files.redirect(copies)
    return structs.replace(job, input_copies=copies)


def begin_study(folder: Path, machine: Machine) -> StudyOutcome:
    """Create the study's folder, check that it is writable, and start an outcome."""
    stopping.check_job_not_ended()
    try:
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise TraceError(_unwritable(folder, error)) from None
    check_folder_writable(folder)
    return StudyOutcome(folder, lock.file_system_time(folder), machine)


def note(
    outcome: StudyOutcome, trial: Trial, result: TrialResult, display: StudyDisplay
) -> None:
    """Record and display the outcome of a trial."""
    if result == STOPPED:
        outcome.stopped.append(trial)
        display.ended(trial, "stopped: the batch job is ending")
    elif result == FINISHED:
        outcome.finished += 1
        outcome.latest[trial.ranks] = outcome.places.of(trial).name
        display.ended(trial, "finished")
    else:
        outcome.failed.append((trial, result.reason))
        display.ended(trial, result.reason)


def launch_trial(job: Job, folder: TrialFolder, display: StudyDisplay) -> TrialResult:
    """Run one trial with the launcher and return the outcome."""
    clear_previous_run(job, folder)
    job.write(folder.job)
    ranks, machine = job.trial.ranks, job.machine
    command = launch.trial_command(folder.job, ranks, machine, sys.executable)
    environment = launch.launcher_environment(ranks, machine, sys.executable)
    errors: list[str] = []

    def listen(line: str) -> None:
        if progress := rank_process.parse_evaluation_progress(line):
            display.evaluating(*progress)
        elif not errors and (message := rank_process.parse_error_message(line)):
            errors.append(message)

    exit_problem = ""
    try:
        monitor = _heartbeat_monitor(folder, machine.watchdog)
        status = processes.run(
            command, environment, folder.log, listen, on_poll=monitor
        )
        exit_problem = _explain_exit_status(status, job.trial, folder) if status else ""
    except HangError as error:
        exit_problem = str(error)
    except KeyboardInterrupt:
        if not folder.ready.exists():  # otherwise the trial had already finished
            _record_failure(folder, "interrupted: it will be run again")
        raise
    for result, marker in ((FINISHED, folder.ready), (STOPPED, folder.stopped)):
        if marker.exists():
            if exit_problem:
                _warn_of_unclean_exit(job, folder, exit_problem)
            return result
    # If the disk is full, a rank's output is the only record of the reason.
    errors.append(exit_problem or "the launcher exited with status 0")
    return failed(_record_failure(folder, errors[0]))


def _heartbeat_monitor(folder: TrialFolder, watchdog: float) -> HeartbeatMonitor:
    """Return the heartbeat monitor of a trial, whose rank 0 touches the job file."""

    def over() -> bool:
        return folder.outcome != TrialOutcome.MISSING

    return HeartbeatMonitor(watchdog, folder.job, folder.log, has_outcome=over)


def _warn_of_unclean_exit(job: Job, folder: TrialFolder, exit_problem: str) -> None:
    """Warn that a trial is done although its processes did not exit cleanly."""
    printing.print_stderr(
        f"dsgd-bench: {naming.description(job.trial)} completed and its results are "
        f"kept, but {exit_problem}: see {folder.log}"
    )


def _explain_exit_status(status: int, trial: Trial, folder: TrialFolder) -> str:
    """Describe the launcher's exit status, with the likely cause if one is known."""
    reason = f"the launcher exited with status {status}"
    lines = log_tail(folder).splitlines()
    if cause := cma.explain_failure(lines):
        return f"{reason}: {cause}"
    if capacity.indicates_full_shared_memory(status, lines):
        model_bytes = 0
        with suppress(DsgdError):  # the ranks could not build the problem either
            model_bytes = plan.model_bytes(trial)
        if warning := capacity.shared_memory_warning(trial.ranks, model_bytes):
            return f"{reason}: {warning}"
    if _hung_in_native_code(folder):
        reason += (
            f": a rank hung in native code, see its stack trace in {folder.log}; if "
            "the trial never started, the ranks could not connect to each other: run "
            "dsgd-bench doctor"
        )
    return reason


def _hung_in_native_code(folder: TrialFolder) -> bool:
    """Return whether `faulthandler` killed a rank in which no Python thread ran."""
    with suppress(OSError):
        return "Timeout (" in files.read_tail(folder.log)  # `faulthandler`'s header
    return False


def clear_previous_run(job: Job, folder: TrialFolder) -> None:
    """Remove the files of a trial's previous run, except checkpoints to resume from."""
    trials.clear(folder, checkpoints=job.machine.when_stopped != "resume")


def _record_failure(folder: TrialFolder, reason: str) -> str:
    """Merge the partial trace of a failed trial; return the first recorded reason."""
    trace.checkpoint.remove_incomplete(
        folder.path
    )  # frees disk space for the error file
    reason = folder.first_failure_reason(reason)
    if any(list_shards(folder.path)):
        with suppress(TraceError):  # killed before the first flush: nothing to keep
            trace.merge(folder.path, crashed=reason)
    return reason


def log_tail(folder: TrialFolder) -> str:
    """Return the end of a trial's log."""
    with suppress(OSError):  # the log is missing or unreadable
        return "\n".join(files.read_tail(folder.log).splitlines()[-LOG_TAIL_LINES:])
    return ""


def check_folder_writable(folder: Path) -> None:
    """Check that a folder is writable, without leaving a file in it."""
    try:
        with tempfile.TemporaryFile(dir=folder, buffering=0) as probe:
            probe.write(b"\0" * 4096)
    except OSError as error:
        raise TraceError(_unwritable(folder, error)) from None


def _unwritable(folder: Path, error: OSError) -> str:
    return (
        f"the results folder {folder} cannot be written ({error}): choose another "
        "with --results, or free some space"
    )

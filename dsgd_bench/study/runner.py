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
from dsgd_bench.io.trial_folder import Outcome, TrialFolder, shards_in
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
    Ended,
    decide,
    failed,
    marked_since,
)
from dsgd_bench.study.watchdog import Listener
from dsgd_bench.trace import trials
from dsgd_bench.trace.trials import TrialLocator

ELSEWHERE = "is being run by another dsgd-bench process"

TAIL = 12
"""Lines of a failed trial's log that are shown."""

GLANCE = 0.1
"""Seconds between polls for trials that helper processes have finished."""

Start = Callable[[Job, TrialFolder], Ended]
"""A function that runs one trial in its folder and returns the outcome."""


class Display(Protocol):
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
    elsewhere : int
        Number of trials that another dsgd-bench process is running.
    failed : list of (Trial, str)
        Trials that failed, each with its reason.
    stopped : list of Trial
        Trials that were stopped or not started because the batch job is ending.
    latest : dict of int to str
        Number of ranks -> folder name of the last such trial that this run finished.
    helped : bool
        Whether helper processes also run trials, which count as part of this run.
    """

    folder: Path
    since: float
    machine: Machine
    finished: int = 0
    skipped: list[Trial] = field(default_factory=list)
    elsewhere: int = 0
    failed: list[tuple[Trial, str]] = field(default_factory=list)
    stopped: list[Trial] = field(default_factory=list)
    latest: dict[int, str] = field(default_factory=dict)
    helped: bool = False

    def informed(self, job: Job) -> Job:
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
    display: Display,
    start: Start | None = None,
    helped: Callable[[], bool] | None = None,
) -> StudyOutcome:
    """Run every trial that is not finished.

    Parameters
    ----------
    study, machine : Study, Machine
        The study, and the machine on which it runs.
    results : Path
        Parent directory of the study's results folder.
    display : Display
        Progress display.
    start : callable, optional
        Runs one trial. The default starts its ranks with the machine's launcher.
    helped : callable, optional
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
    outcome = begun(results / study.name, machine)
    outcome.helped = helped is not None
    if start is None:
        shared_memory.sweep()  # segments left by a run that was killed
        stale_segments.remove(machine)
    jobs = jobs_of(study, machine)
    left, again = list(enumerate(jobs, 1)), True
    while left and again:
        before = outcome.finished
        # Checked before the trials, so that the last helper's results are not missed.
        busy = helped is not None and helped()
        left = [
            (number, job)
            for number, job in left
            if not _run_one(
                job,
                (number, len(jobs)),
                outcome,
                display,
                start or partial(_launch, display=display),
            )
        ]
        # Retry locked trials: if their owner has died, nobody else would run them.
        again = outcome.finished > before or busy
        if left and busy:
            time.sleep(GLANCE)
    outcome.elsewhere = len(left)
    return outcome


def jobs_of(study: Study, machine: Machine) -> list[Job]:
    """Return the `Job` that is passed to the ranks of each trial, in study order."""
    most = max((trial.ranks for trial in study.trials), default=0)
    return [
        Job(study.name, trial, machine, largest=trial.ranks == most)
        for trial in study.trials
    ]


def _run_one(
    job: Job,
    place: tuple[int, int],
    outcome: StudyOutcome,
    display: Display,
    start: Start,
) -> bool:
    """Run or skip one trial; return False if another process has locked it."""
    trial = job.trial
    folder = outcome.places.of(trial)
    if folder.outcome == Outcome.FINISHED:
        if outcome.helped and marked_since(folder.ready, outcome.since):
            display.starting(trial, *place)
        pass_over(Decision.SKIP, folder, outcome, trial, display)
        return True
    display.starting(trial, *place)
    try:
        with lock.held(folder.path) as ours:
            decision = decide(job, folder, outcome.since, ours=ours)
            if decision is Decision.LEAVE and outcome.helped:
                return False  # a helper will finish it before this run ends
            if decision is Decision.RUN:
                ended = _started(start, outcome.informed(job), folder)
                note(outcome, trial, ended, display)
            else:
                pass_over(decision, folder, outcome, trial, display)
            return decision is not Decision.LEAVE
    except TraceError as error:  # affects only this folder, so continue with the rest
        note(outcome, trial, failed(str(error)), display)
    return True


def pass_over(
    decision: Decision,
    folder: TrialFolder,
    outcome: StudyOutcome,
    trial: Trial,
    display: Display,
) -> None:
    """Record and display a trial that this process does not run."""
    by_a_helper = outcome.helped and marked_since(folder.ready, outcome.since)
    if decision is Decision.SKIP and by_a_helper:
        note(outcome, trial, FINISHED, display)
    elif decision is Decision.SKIP:
        outcome.skipped.append(trial)
        display.ended(trial, "skipped")
    elif decision is Decision.LEAVE:
        display.ended(trial, ELSEWHERE)
    elif decision is Decision.GIVE_UP:
        note(outcome, trial, failed(folder.reason), display)
    else:
        note(outcome, trial, STOPPED, display)


def _started(start: Start, job: Job, folder: TrialFolder) -> Ended:
    """Run a trial in its locked folder and return the outcome."""
    try:
        job = with_verified_inputs(job, folder)
    except ConfigError as error:  # not recorded: the trial itself has not failed
        return failed(str(error))
    try:
        prepare(folder.path)
        return start(job, folder)
    except TraceError as error:
        return failed(folder.first_reason(str(error)))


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


def begun(folder: Path, machine: Machine) -> StudyOutcome:
    """Create the study's folder, check that it is writable, and start an outcome."""
    stopping.refuse_past()
    try:
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise TraceError(_unwritable(folder, error)) from None
    prepare(folder)
    return StudyOutcome(folder, lock.now_there(folder), machine)


def note(outcome: StudyOutcome, trial: Trial, ended: Ended, display: Display) -> None:
    """Record and display the outcome of a trial."""
    if ended == STOPPED:
        outcome.stopped.append(trial)
        display.ended(trial, "stopped: the batch job is ending")
    elif ended == FINISHED:
        outcome.finished += 1
        outcome.latest[trial.ranks] = outcome.places.of(trial).name
        display.ended(trial, "finished")
    else:
        outcome.failed.append((trial, ended.reason))
        display.ended(trial, ended.reason)


def _launch(job: Job, folder: TrialFolder, display: Display) -> Ended:
    """Run one trial with the launcher and return the outcome."""
    clear(job, folder)
    job.write(folder.job)
    ranks, machine = job.trial.ranks, job.machine
    command = launch.command(folder.job, ranks, machine, sys.executable)
    environment = launch.variables(ranks, machine, sys.executable)
    said: list[str] = []

    def listen(line: str) -> None:
        if progress := rank_process.evaluated(line):
            display.evaluating(*progress)
        elif not said and (sentence := rank_process.sentence(line)):
            said.append(sentence)

    ended = ""
    try:
        listener = _listener(folder, machine.watchdog)
        status = processes.run(
            command, environment, folder.log, listen, on_glance=listener
        )
        ended = _why_ended(status, job.trial, folder) if status else ""
    except HangError as error:
        ended = str(error)
    except KeyboardInterrupt:
        if not folder.ready.exists():  # otherwise the trial had already finished
            _give_up(folder, "interrupted: it will be run again")
        raise
    for end, mark in ((FINISHED, folder.ready), (STOPPED, folder.stopped)):
        if mark.exists():
            if ended:
                _say_ended_late(job, folder, ended)
            return end
    # If the disk is full, a rank's output is the only record of the reason.
    said.append(ended or "the launcher exited with status 0")
    return failed(_give_up(folder, said[0]))


def _listener(folder: TrialFolder, watchdog: float) -> Listener:
    """Return the heartbeat monitor of a trial, whose rank 0 touches the job file."""

    def over() -> bool:
        return folder.outcome != Outcome.MISSING

    return Listener(watchdog, folder.job, folder.log, over=over)


def _say_ended_late(job: Job, folder: TrialFolder, how: str) -> None:
    """Warn that a trial is done although its processes did not exit cleanly."""
    printing.complain(
        f"dsgd-bench: {naming.description(job.trial)} completed and its results are "
        f"kept, but {how}: see {folder.log}"
    )


def _why_ended(status: int, trial: Trial, folder: TrialFolder) -> str:
    """Describe the launcher's exit status, with the likely cause if one is known."""
    reason = f"the launcher exited with status {status}"
    lines = log_tail(folder).splitlines()
    if cause := cma.explain_failure(lines):
        return f"{reason}: {cause}"
    if capacity.killed_by_memory(status, lines):
        model = 0
        with suppress(DsgdError):  # the ranks could not build the problem either
            model = plan.model_bytes(trial)
        if lack := capacity.too_little_shared_memory(trial.ranks, model):
            return f"{reason}: {lack}"
    if _stood_still(folder):
        reason += (
            f": a rank hung in native code, see its stack trace in {folder.log}; if "
            "the trial never started, the ranks could not connect to each other: run "
            "dsgd-bench doctor"
        )
    return reason


def _stood_still(folder: TrialFolder) -> bool:
    """Return whether `faulthandler` killed a rank in which no Python thread ran."""
    with suppress(OSError):
        return "Timeout (" in files.read_end(folder.log)  # `faulthandler`'s header
    return False


def clear(job: Job, folder: TrialFolder) -> None:
    """Remove the files of a trial's previous run, except checkpoints to resume from."""
    trials.clear(folder, checkpoints=job.machine.when_stopped != "resume")


def _give_up(folder: TrialFolder, reason: str) -> str:
    """Merge the partial trace of a failed trial; return the first recorded reason."""
    trace.checkpoint.remove_incomplete(
        folder.path
    )  # frees disk space for the error file
    reason = folder.first_reason(reason)
    if any(shards_in(folder.path)):
        with suppress(TraceError):  # killed before the first flush: nothing to keep
            trace.merge(folder.path, crashed=reason)
    return reason


def log_tail(folder: TrialFolder) -> str:
    """Return the end of a trial's log."""
    with suppress(OSError):  # the log is missing or unreadable
        return "\n".join(files.read_end(folder.log).splitlines()[-TAIL:])
    return ""


def prepare(folder: Path) -> None:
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

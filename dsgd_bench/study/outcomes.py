"""Outcomes of a trial and of a run of a study, and the display that shows them."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Protocol

from msgspec import structs

from dsgd_bench.analysis import run_cache
from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.standard import own_model
from dsgd_bench.errors import TraceError
from dsgd_bench.io.omission_reason import OmissionReason
from dsgd_bench.io.trial_folder import TrialOutcome
from dsgd_bench.spec.benchmark import PILOT_CAUSE
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study.countdown import Countdown
from dsgd_bench.study.ranks import stopping
from dsgd_bench.study.standard.advisor import FormChoice
from dsgd_bench.study.standard.failed_forms import FailedForms
from dsgd_bench.study.standard.stale_omissions import StaleOmissions, is_dropped
from dsgd_bench.trace import benchmark_record
from dsgd_bench.trace.trials import PROBES, TrialLocator

PURPOSES = {PROBES: ("Timing the forms", "probe")}
"""The `Countdown.purpose` of the trials in a study's subfolders."""


@dataclass(frozen=True)
class TrialResult:
    """Outcome of one run of a trial: finished, stopped, omitted or failed."""

    outcome: TrialOutcome
    reason: str = ""


FINISHED = TrialResult(TrialOutcome.FINISHED)

REUSED = TrialResult(TrialOutcome.FINISHED, "reused")
"""A trial that was not run, because another one has done the same training."""

STOPPED = TrialResult(TrialOutcome.STOPPED)


def failed(reason: str) -> TrialResult:
    """Return the outcome of a trial that failed for `reason`."""
    return TrialResult(TrialOutcome.FAILED, reason)


def omitted(reason: str) -> TrialResult:
    """Return the outcome of a trial that a benchmark leaves out for `reason`."""
    return TrialResult(TrialOutcome.OMITTED, reason)


class StudyDisplay(Protocol):
    """Progress display for a study."""

    def expecting(self, countdown: Countdown, /) -> None:
        """Announce a round of trials; the runner keeps `countdown` up to date."""

    def starting(self, trial: Trial, number: int, total: int, /) -> None:
        """Announce the next trial, which is trial `number` out of `total`."""

    def evaluating(self, done: int, total: int, /) -> None:
        """Show how many of its evaluation points the trial has evaluated."""

    def ended(self, trial: Trial, outcome: str, /) -> None:
        """Show the outcome, such as finished, diverged or skipped, or an error."""


@dataclass
class StudyOutcome:
    """Outcomes of the trials in one run of a study.

    Attributes
    ----------
    since : float
        Start time of this run, by the file system's clock. Trials that have failed
        since then are not run again, so it is 0 if all earlier failures are kept.
    finished : int
        Number of trials that this run finished or omitted.
    skipped : list of Trial
        Trials that had already finished.
    locked : int
        Number of trials that another dsgd-bench process is running.
    failed : list of (Trial, str)
        Trials that failed, each with its reason.
    stopped : list of Trial
        Trials that were stopped or not started because the batch job is ending.
    latest : dict
        Ranks, nodes and swept variables -> folder name of the last such trial that this
        run finished.
    has_helpers : bool
        Whether helper processes also run trials, which count as part of this run.
    rank_nodes : sequence of str
        The node of each rank of the enclosing MPI job; empty outside one.
    pilot : FormChoice, optional
        The choice among the forms of a benchmark's algorithms.
    planned : sequence of Trial
        The trials of this run, as the study lists them.
    confirmations : list of Trial
        The trials that a benchmark has added, in this run or an earlier one.
    began : float
        Start time of this run, even if earlier failures are kept.
    countdown : Countdown
        The trials that this run has yet to execute.
    completed : set of str
        The ids of the trials that have finished since disturbed ones were repeated.
    """

    folder: Path
    since: float
    machine: Machine
    finished: int = 0
    skipped: list[Trial] = field(default_factory=list)
    locked: int = 0
    failed: list[tuple[Trial, str]] = field(default_factory=list)
    stopped: list[Trial] = field(default_factory=list)
    latest: dict[tuple[object, ...], str] = field(default_factory=dict)
    has_helpers: bool = False
    rank_nodes: Sequence[str] = ()
    pilot: FormChoice | None = None
    planned: Sequence[Trial] = ()
    confirmations: list[Trial] = field(default_factory=list)
    began: float = 0.0
    countdown: Countdown = field(default_factory=Countdown)
    completed: set[str] = field(default_factory=set)

    def __post_init__(self) -> None:
        self.countdown.machine = self.machine
        self.countdown.purpose = PURPOSES.get(self.folder.name)

    def is_settled(self, trial: Trial) -> bool:
        """Return whether a trial is finished, or has an omission that still holds."""
        return self.places.of(trial).is_settled and trial not in self._stale_omissions

    def count_open(self, trials: Sequence[Trial]) -> None:
        """Add the trials that have to run to the countdown."""
        to_run, settled = [], []
        for trial in trials:
            folder = self.places.of(trial)
            if not self.is_settled(trial):
                to_run.append(trial)
                self.countdown.has_rechecks |= folder.is_settled
            elif folder.ready.exists():
                settled.append(trial)
        self.countdown.expect(to_run, settled)
        if any(trial.benchmark for trial in to_run):
            described = map(benchmark_record.read(self.folder).describe, to_run)
            names = {own_model.name_model(trial.flat()) for trial in described}
            self.countdown.models = sorted(names)

    def announce(self, trial: Trial, display: StudyDisplay) -> None:
        """Display the start of a trial, unless the pilot has dropped its form."""
        is_weaker = self.pilot and self.pilot.is_weaker(trial)
        if not is_weaker or self.failed_forms.find_failure(trial):
            display.starting(trial, *self.countdown.locate(trial))

    def skip(self, trial: Trial, display: StudyDisplay) -> None:
        """Record a trial that another run has finished or omitted."""
        self.skipped.append(trial)
        if trial in self.countdown and not is_dropped(self.places.of(trial)):
            self.countdown.discard(trial)
        display.ended(trial, "skipped")

    def with_previous_trial(self, job: Job) -> Job:
        """Return `job` with `earlier` set to this run's last trial launched alike."""
        return structs.replace(job, earlier=self.latest.get(_launch_key(job.trial), ""))

    def record(self, trial: Trial, result: TrialResult, display: StudyDisplay) -> None:
        """Record and display the result of a trial."""
        if OmissionReason.read(result.reason).cause == PILOT_CAUSE:
            self.finished += 1
            return
        self.countdown.complete(trial, has_finished=result == FINISHED)
        if result.outcome == TrialOutcome.FINISHED:
            self.completed.add(trial_id(trial))
        if result == STOPPED:
            self.stopped.append(trial)
            self.countdown.is_timed = False  # the remaining trials will not run
            display.ended(trial, f"stopped: {stopping.describe_cause()}")
        elif result == FINISHED:
            self.finished += 1
            self.latest[_launch_key(trial)] = self.places.of(trial).name
            display.ended(trial, self._describe_finished(trial))
        elif result == REUSED:
            self.finished += 1
            display.ended(trial, self._describe_finished(trial))
        elif result.outcome == TrialOutcome.OMITTED:
            self.finished += 1
            display.ended(trial, f"omitted ({result.reason})")
        else:
            self.failed.append((trial, result.reason))
            display.ended(trial, result.reason)

    def _describe_finished(self, trial: Trial) -> str:
        if not trial.trains:
            return "finished"
        with suppress(TraceError):  # the report names an unreadable trace
            status, has_reached = run_cache.read_ending(self.places.of(trial).trace)
            if status == "diverged":
                return "diverged"
            is_probe = self.folder.name == PROBES  # too short for any target
            if trial.measure.has_target and not (has_reached or is_probe):
                return "missed the target"
        return "finished"

    @cached_property
    def places(self) -> TrialLocator:
        """Lookup of each trial's results folder."""
        return TrialLocator(self.folder)

    @cached_property
    def failed_forms(self) -> FailedForms:
        """Lookup of the forms of a benchmark that have failed."""
        return FailedForms(self.planned, self.places, self.since)

    @cached_property
    def _stale_omissions(self) -> StaleOmissions:
        return StaleOmissions(self.planned, self.places, self.began, self.pilot)


def _launch_key(trial: Trial) -> tuple[object, ...]:
    """Return the settings of a trial on which the result of its preflight depends."""
    return trial.mpi_ranks, trial.nodes, *sorted(trial.env.items())

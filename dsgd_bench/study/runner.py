"""The study runner, which runs trials in sequence and skips finished ones.

`run_study` first lets `reuse.review` move aside the stored trials that are stale. It
then takes each trial through the same steps:

1. Lock the trial's folder, because other processes may share the results (`lock`).
2. `decide` whether to run the trial, from the marker files in its folder.
3. Execute it, with the machine's launcher (`trial_launch`) or in the simulator.
4. Record its result in the `StudyOutcome`.

Disturbed trials then run once more.
A benchmark repeats these steps for each round of confirming trials (`rounds`).
If this process is itself a rank of an MPI job, `inside_job` takes the same steps on the
ranks of that job.
"""

import enum
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from msgspec import structs

from dsgd_bench.config import inputs
from dsgd_bench.config.standard.benchmark_forms import is_pilot
from dsgd_bench.errors import ConfigError, LaunchError, TraceError
from dsgd_bench.host import shared_memory
from dsgd_bench.io import input_files, printing
from dsgd_bench.io.machine_faults import read_failure
from dsgd_bench.io.trial_folder import NOT_RUN, TrialFolder
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study import lock, memory, results_folder
from dsgd_bench.study.outcomes import (
    FINISHED,
    REUSED,
    STOPPED,
    StudyDisplay,
    StudyOutcome,
    TrialResult,
    failed,
    omitted,
)
from dsgd_bench.study.ranks import requirements, series, stale_segments, stopping
from dsgd_bench.study.ranks.rank_launcher import RankLauncher
from dsgd_bench.study.ranks.trial_launch import launch_trial
from dsgd_bench.study.reuse import review, workloads
from dsgd_bench.study.reuse.rule import Venue
from dsgd_bench.study.reuse.shared_training import SharedTraining
from dsgd_bench.study.standard import rounds, trial_order
from dsgd_bench.study.standard.advisor import choose_forms
from dsgd_bench.study.standard.failed_forms import describe_left_out
from dsgd_bench.study.submission import job_snapshot
from dsgd_bench.trace import trials

if TYPE_CHECKING:
    from dsgd_bench.study.process_pool import HelperPool

LOCKED_MESSAGE = "is being run by another dsgd-bench process"

POLL_SECONDS = 0.1
"""Seconds between polls for trials that helper processes have finished."""

TrialExecutor = Callable[[Job, TrialFolder], TrialResult]
"""A function that runs one trial in its folder and returns the outcome."""

_Started = TypeVar("_Started")


class Decision(enum.Enum):
    """Action to take for the next trial."""

    RUN = enum.auto()
    ALREADY_FINISHED = enum.auto()
    LOCKED = enum.auto()
    """Another dsgd-bench process has locked the trial's folder, or its pilot's."""

    ALREADY_FAILED = enum.auto()
    """The trial failed in another dsgd-bench process after this run started."""

    JOB_ENDING = enum.auto()
    """The enclosing batch job is about to end."""

    OMIT = enum.auto()
    """The benchmark's pilot has chosen another form of the algorithm."""

    FORM_FAILED = enum.auto()
    """Another trial of the same form of a benchmark's algorithm has failed."""


class SharedRound(NamedTuple):
    """The open jobs that a run offers to its helpers, and its `StudyOutcome.since`."""

    study: Study
    results: Path
    jobs: Sequence[Job]
    since: float


def run_study(  # noqa: PLR0913 (the last three depend on the place)
    study: Study,
    machine: Machine,
    results: Path,
    display: StudyDisplay,
    execute: TrialExecutor | None = None,
    helpers: "HelperPool | None" = None,
    *,
    launcher: RankLauncher | None = None,
) -> StudyOutcome:
    """Run every trial that is not finished.

    Parameters
    ----------
    results : Path
        Parent directory of the study's results folder.
    execute : callable, optional
        Runs one trial. The default starts ranks with the machine's launcher, once for
        each `series` of trials.
    helpers : HelperPool, optional
        Processes that `join_studies`. Their trials are waited for and count as part of
        this run.
    launcher : RankLauncher, optional
        A launcher whose ranks outlast this study.

    Raises
    ------
    ConfigError
        If the enclosing batch job has ended.
    LaunchError
        If the launcher, MPI or CuPy is unusable, or MPI delivers wrong data.
    TraceError
        If the results folder cannot be written.
    """
    review.review(study.trials, results / study.name, Venue(machine))
    outcome = begin_study(study, results, machine)
    outcome.has_helpers = helpers is not None
    outcome.countdown.processes += helpers.limit if helpers else 0
    with nullcontext(launcher) if launcher else RankLauncher() as used:
        _run_trials(study, outcome, display, execute or used, helpers)
    return outcome


def _run_trials(
    study: Study,
    outcome: StudyOutcome,
    display: StudyDisplay,
    execute: TrialExecutor | RankLauncher,
    helpers: "HelperPool | None",
) -> None:
    """Run the trials of a study, and the confirmations of a benchmark."""
    from dsgd_bench.study.reuse import disturbed_trials  # most ranks need no analysis

    machine = outcome.machine
    jobs = build_jobs(study, machine)
    if isinstance(execute, RankLauncher):
        shared_memory.remove_leftovers()  # segments left by a run that was killed
        if not execute.has_ranks:  # their step holds the CPUs that another would need
            stale_segments.remove(machine)
        jobs = requirements.order_to_fail_early(series.order_in_series(jobs))
        requirements.warn_of_outdated_packages()
        execute = partial(
            launch_trial,
            launcher=execute,
            countdown=outcome.countdown,
            display=display,
        )
    process = _create_processor(outcome, display, execute)
    while jobs:
        outcome.count_open([job.trial for job in jobs])
        display.expecting(outcome.countdown)
        if helpers is None:
            _process_round(jobs, outcome, process)
        else:
            _share_round(study, jobs, outcome, process, helpers)
        for repeats in disturbed_trials.list_repeats(jobs, outcome):
            _process_round(repeats, outcome, process)
        jobs = add_confirmations(study, outcome)


def join_studies(
    display: StudyDisplay, execute: TrialExecutor
) -> Callable[[SharedRound], None]:
    """Return the function with which a helper takes part in a round of `run_study`.

    A helper plans no confirmations, so they never depend on which trial ends first.
    """
    joined: dict[tuple[str, float], tuple[StudyOutcome, Callable[[Job], bool]]] = {}

    def take_part(shared: SharedRound) -> None:
        key = shared.study.name, shared.since
        if key not in joined:
            outcome = begin_study(shared.study, shared.results, Machine())
            outcome.since = shared.since  # a trial may have failed meanwhile
            joined.clear()
            joined[key] = outcome, _create_processor(outcome, display, execute)
        _process_round(shared.jobs, *joined[key])

    return take_part


def _create_processor(
    outcome: StudyOutcome, display: StudyDisplay, execute: TrialExecutor
) -> Callable[[Job], bool]:
    return partial(
        _process_trial,
        outcome=outcome,
        display=display,
        training=SharedTraining(outcome.planned, outcome.places),
        execute=execute,
        on_contention=cache(partial(_warn_of_second_command, outcome.folder)),
    )


def _process_round(
    jobs: Sequence[Job], outcome: StudyOutcome, process: Callable[[Job], bool]
) -> None:
    """Call `process` for each job, and again for those that it finds locked."""
    planned = [job.trial for job in jobs]
    remaining, retry = list(range(len(jobs))), True
    while remaining and retry:
        finished_before = outcome.finished
        order = trial_order.postpone_weaker_forms(planned, remaining, outcome)
        remaining = [index for index in order if not process(jobs[index])]
        # Retry locked trials: if their owner has died, nobody else would run them.
        retry = outcome.finished > finished_before
    outcome.locked += len(remaining)


def _share_round(
    study: Study,
    jobs: Sequence[Job],
    outcome: StudyOutcome,
    process: Callable[[Job], bool],
    helpers: "HelperPool",
) -> None:
    """Process the jobs together with helpers, and wait for the trials that they run."""
    from dsgd_bench.analysis import run_cache  # ranks do not need it

    def process_and_read(job: Job) -> bool:
        has_ended = process(job)
        if has_ended:
            # After the round, the helpers would be idle during the reading.
            run_cache.preload(outcome.places.of(job.trial).trace)
        return has_ended

    waiting: deque[Job] = deque()
    for job in jobs:
        if outcome.is_settled(job.trial):
            process(job)  # no helper is started to skip a trial
        else:
            waiting.append(job)
    locked: list[Job] = []
    has_progressed, may_change = True, False
    while waiting:
        if has_progressed:  # the end of a pilot gives idle helpers new work
            open_jobs = [*locked, *waiting]
            shared = SharedRound(study, outcome.folder.parent, open_jobs, outcome.since)
            helpers.offer(shared, len(open_jobs) - 1)
        # Checked before the trial, so that the last helper's results are not missed.
        may_change |= helpers.is_busy
        job = waiting.popleft()
        if has_progressed := process_and_read(job):
            may_change = True
            # The display and the countdown keep up with the helpers.
            for ended in [other for other in locked if outcome.is_settled(other.trial)]:
                locked.remove(ended)
                process_and_read(ended)
        else:
            locked.append(job)
        if locked and may_change and not waiting:
            helpers.wait(0.0 if has_progressed else POLL_SECONDS)
            waiting, locked, may_change = deque(locked), [], False
    outcome.locked += len(locked)


def add_confirmations(study: Study, outcome: StudyOutcome) -> list[Job]:
    """Add the next round of confirming trials to `outcome`, and return their jobs."""
    added = rounds.next_round([*study.trials, *outcome.confirmations], outcome.places)
    outcome.confirmations += added
    jobs = build_jobs(structs.replace(study, trials=tuple(added)), outcome.machine)
    # A round may lack the study's largest size, which alone has all hosts.
    return [structs.replace(job, largest=False) for job in jobs]


def _warn_of_second_command(folder: Path) -> None:
    """Warn of what an unknown launcher would cause: one command for each process."""
    printing.print_stderr(
        f"dsgd-bench: warning: another command is running trials in {folder}, and the "
        "two compete for any nodes that they share; if one launcher has started both, "
        "it was not recognized: start dsgd-bench without it, and name it as launcher "
        "in the machine file"
    )


def begin_study(
    study: Study, results: Path, machine: Machine, *, keeps_failures: bool = False
) -> StudyOutcome:
    """Create the study's folder, check that it is writable, and start an outcome.

    With `keeps_failures`, trials that have failed in earlier runs are not run again.
    """
    stopping.check_job_not_ended()
    folder = results / study.name
    try:
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise results_folder.unwritable_error(folder, error) from None
    results_folder.check_writable(folder)
    began = results_folder.current_time(folder)
    since = 0.0 if keeps_failures else began
    outcome = StudyOutcome(folder, since, machine, planned=study.trials, began=began)
    if any(trial.marks_gradients for trial in study.trials):
        outcome.pilot = choose_forms(study.trials, outcome.places, outcome.failed_forms)
    return outcome


def build_jobs(study: Study, machine: Machine) -> list[Job]:
    """Return the `Job` that is passed to the ranks of each trial.

    They are in the study's order, except that a benchmark's pilots come first.
    """
    max_ranks = max((trial.mpi_ranks for trial in study.trials), default=0)
    demands = memory.shared_demands(study.trials)
    name = study.parent or study.name
    jobs = []
    for trial, demand in zip(study.trials, demands, strict=True):
        # The trial holds the values of the swept variables.
        env = {k: v for k, v in machine.default_env.items() if k not in trial.env}
        unswept = structs.replace(machine, env=env)
        largest = trial.mpi_ranks == max_ranks
        jobs.append(Job(name, trial, unswept, largest=largest, demand=demand))
    return sorted(jobs, key=lambda job: not is_pilot(job.trial))


def _process_trial(
    job: Job,
    outcome: StudyOutcome,
    display: StudyDisplay,
    training: SharedTraining,
    execute: TrialExecutor,
    on_contention: Callable[[], None],
) -> bool:
    """Run or skip one trial; return False if another process has locked it.

    `on_contention` is then called if one launcher may have started both processes.
    """
    trial = job.trial
    folder = outcome.places.of(trial)
    if outcome.is_settled(trial):  # no lock is needed to skip it
        if _finished_by_helper(folder, outcome):
            outcome.announce(trial, display)
        record_not_run(Decision.ALREADY_FINISHED, folder, outcome, trial, display)
        return True
    outcome.announce(trial, display)
    job = outcome.with_previous_trial(job)
    with lock_and_start(job, folder, outcome, training, execute) as result:
        is_locked = result is Decision.LOCKED
        if isinstance(result, TrialResult):
            if not trial.env:  # other environment variables could fare better
                _end_if_all_would_fail(trial, result.reason, outcome)
            outcome.record(trial, result, display)
        elif not (is_locked and outcome.has_helpers):  # a helper will finish it in time
            record_not_run(result, folder, outcome, trial, display)
    # Within the block, this process itself holds a trial that waits for its pilot.
    if is_locked and lock.is_held_by_sibling_command(folder.path):
        on_contention()
    return not is_locked


def _end_if_all_would_fail(trial: Trial, reason: str, outcome: StudyOutcome) -> None:
    """Raise a `LaunchError` if the other trials would fail for the same `reason`."""
    failure = read_failure(reason)
    if failure.is_installation_fault:
        with suppress(OSError):  # the trial has not begun, so it has not failed
            outcome.places.of(trial).error.unlink()
        raise LaunchError(reason)
    if failure.has_wrong_data:
        raise LaunchError(reason)
    cannot_start = not outcome.finished and failure.cannot_start
    if cannot_start and any(other != trial for other in outcome.countdown.left):
        raise LaunchError(reason)


@contextmanager
def lock_and_start(
    job: Job,
    folder: TrialFolder,
    outcome: StudyOutcome,
    training: SharedTraining,
    start: Callable[[Job, TrialFolder], _Started],
) -> Iterator[_Started | TrialResult | Decision]:
    """Lock a trial's folder for a ``with`` block, and call `start` if the trial is due.

    Yields the value of `start`, the result of a trial that ends without running, or
    the decision to skip it.
    """
    result: _Started | TrialResult | Decision
    with ExitStack() as stack:
        try:
            acquired = stack.enter_context(lock.lock_folder(folder.path))
            result = decide(job, folder, outcome, acquired=acquired)
            if result is Decision.RUN:
                result = _start_locked_trial(job, folder, training, start)
            elif result in (Decision.OMIT, Decision.FORM_FAILED):
                result = leave_out(job, folder, outcome)
        except TraceError as error:  # affects only this folder, so the study continues
            result = failed(str(error))
        yield result


def decide(
    job: Job, folder: TrialFolder, outcome: StudyOutcome, *, acquired: bool
) -> Decision:
    """Decide whether to run a trial; `acquired` is true if this process holds its lock.

    A trial that failed after `outcome.since` is not retried. Otherwise every element
    of a job array would attempt the same failing trial in turn.
    """
    if outcome.is_settled(job.trial):
        return Decision.ALREADY_FINISHED
    failure, pilot = outcome.failed_forms.find_failure(job.trial), outcome.pilot
    is_left_out = folder.reason == NOT_RUN
    if folder.has_failed_since(outcome.since) and (failure or not is_left_out):
        return Decision.ALREADY_FAILED  # even if its dead ranks have left a lease
    if failure or not acquired:
        return Decision.FORM_FAILED if acquired else Decision.LOCKED
    if stopping.is_stop_due(job.machine.stop_margin):
        return Decision.JOB_ENDING
    if pilot and pilot.is_pending(job.trial):
        return Decision.LOCKED
    is_weaker = pilot and pilot.explain_omission(job.trial)
    return Decision.OMIT if is_weaker else Decision.RUN


def leave_out(job: Job, folder: TrialFolder, outcome: StudyOutcome) -> TrialResult:
    """Record in a trial's locked folder that its form has failed or lost the pilot."""
    failure = outcome.failed_forms.find_failure(job.trial)
    trials.clear(folder, checkpoints=True)
    job.write(folder.job)
    pilot = None if failure else outcome.pilot
    if not (reason := pilot.explain_omission(job.trial) if pilot else ""):
        return failed(folder.first_failure_reason(describe_left_out(failure)))
    folder.omit(reason)
    return omitted(reason)


def _start_locked_trial(
    job: Job,
    folder: TrialFolder,
    training: SharedTraining,
    start: Callable[[Job, TrialFolder], _Started],
) -> _Started | TrialResult:
    """Check a trial's inputs and folder; then reuse a training, or call `start`."""
    try:
        job = with_verified_inputs(job, folder)
        workloads.store(job.trial, folder.path)
    except ConfigError as error:  # not recorded: the trial itself has not failed
        return failed(str(error))
    try:
        results_folder.check_writable(folder.path)
        return REUSED if training.reuse(job, folder) else start(job, folder)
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


def record_not_run(
    decision: Decision,
    folder: TrialFolder,
    outcome: StudyOutcome,
    trial: Trial,
    display: StudyDisplay,
) -> None:
    """Record and display a trial that this process does not run."""
    if decision is Decision.ALREADY_FINISHED and _finished_by_helper(folder, outcome):
        result = FINISHED if folder.ready.exists() else omitted(folder.omission)
        outcome.record(trial, result, display)
    elif decision is Decision.ALREADY_FINISHED:
        outcome.skip(trial, display)
    elif decision is Decision.LOCKED:
        pilot = outcome.pilot
        if not (pilot and (pilot.is_pending(trial) or pilot.is_weaker(trial))):
            display.ended(trial, LOCKED_MESSAGE)
    elif decision is Decision.ALREADY_FAILED:
        outcome.record(trial, failed(folder.reason), display)
    elif trial in outcome.countdown or not outcome.stopped:  # not its rival forms too
        outcome.record(trial, STOPPED, display)


def _finished_by_helper(folder: TrialFolder, outcome: StudyOutcome) -> bool:
    """Return whether a finished trial counts as part of this run."""
    markers = folder.ready, folder.omitted
    return outcome.has_helpers and any(
        _modified_since(marker, outcome.since) for marker in markers
    )


def _modified_since(marker: Path, since: float) -> bool:
    return results_folder.modification_time(marker) > since

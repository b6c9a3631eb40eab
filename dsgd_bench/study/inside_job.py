"""Execution of a study inside an existing MPI job, on that job's ranks.

A failure on any rank ends such a job, so the next job must get past it. It runs the
algorithms that have not failed first, and does not repeat a benchmark's failed forms
unless the machine was at fault.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar, cast

from dsgd_bench.config import naming
from dsgd_bench.errors import LaunchError
from dsgd_bench.fabric.mpi import job_cache
from dsgd_bench.io import printing
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study
from dsgd_bench.study import allocation, outcomes, runner
from dsgd_bench.study.outcomes import FINISHED, STOPPED, TrialResult, omitted
from dsgd_bench.study.ranks import (
    rank_process,
    rank_supervisor,
    requirements,
    shared_folder,
    stopping,
    trial_launch,
)
from dsgd_bench.study.ranks.watchdog import Watchdog
from dsgd_bench.study.reuse import review
from dsgd_bench.study.reuse.rule import Venue
from dsgd_bench.study.reuse.shared_training import SharedTraining
from dsgd_bench.study.runner import Decision
from dsgd_bench.study.standard import failed_forms, trial_order
from dsgd_bench.study.standard.failed_forms import identify_form
from dsgd_bench.trial import devices
from dsgd_bench.trial.standard.trial_length import extend_watchdog

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

_Result = TypeVar("_Result")

RESUME_NOTE = (
    "dsgd-bench: if this job is interrupted or an algorithm fails, finished trials are "
    "kept, and the same command continues"
)
"""Printed in advance, because some launchers show no output after Ctrl-C."""


@dataclass(frozen=True)
class FailurePolicy:
    """The treatment of a benchmark's forms that have failed in earlier jobs.

    Attributes
    ----------
    retries : bool
        Whether they run again.
    report_early : callable, optional
        Called on rank 0 with the study's folder when only rows that have failed remain.
    """

    retries: bool = False
    report_early: Callable[[Path], None] | None = None


DEFAULT_POLICY = FailurePolicy()


def run_study_in_mpi_job(
    study: Study,
    machine: Machine,
    results: Path,
    display: outcomes.StudyDisplay,
    fabric: "MpiFabric",
    policy: FailurePolicy = DEFAULT_POLICY,
) -> outcomes.StudyOutcome:
    """Run the study on the ranks of the MPI job that this process belongs to.

    The study must have passed `allocation.check_mpi_job`.

    Raises
    ------
    LaunchError
        If a trial needs its own environment, or the ranks do not share `results`.
    """
    if swept := sorted({name for trial in study.trials for name in trial.env}):
        raise LaunchError(
            f"{', '.join(swept)} cannot be swept inside an MPI job, whose environment "
            "is fixed: start dsgd-bench run without mpiexec or srun, so that it "
            "launches the ranks of each trial"
        )
    stopping.check_job_not_ended()
    with rank_process.progress_watchdog(fabric, machine.watchdog):
        shared_folder.check_in_job(results / study.name, fabric)

    def broadcast(decide: Callable[[], object]) -> object:
        with rank_process.heartbeat_only_watchdog(fabric):
            return fabric.gather(None if fabric.rank else decide())[0]

    def review_folder() -> None:
        venue = Venue(machine, rank_nodes)
        review.review(study.trials, results / study.name, venue)

    rank_nodes = fabric.nodes()
    broadcast(review_folder)
    is_benchmark = any(trial.benchmark for trial in study.trials)
    keeps_failures = is_benchmark and not policy.retries
    outcome = runner.begin_study(study, results, machine, keeps_failures=keeps_failures)
    outcome.rank_nodes = rank_nodes
    if fabric.rank:
        outcome.pilot = None  # it reads traces, and only rank 0 decides
    if is_benchmark and fabric.rank == 0:
        printing.print_stderr(RESUME_NOTE)
    if fabric.rank == 0:
        requirements.warn_of_outdated_packages()
        requirements.check_cupy(study.trials, outcome.is_settled)
    training = SharedTraining(study.trials, outcome.places)
    with (
        rank_process.progress_watchdog(fabric, machine.watchdog) as watchdog,
        job_cache.keep_setup(fabric),
    ):
        _JobRun(
            fabric,
            study,
            outcome,
            training,
            watchdog,
            display,
            policy,
            keeps_failures,
        ).process_all()
    return outcome


@dataclass(frozen=True)
class _JobRun:
    """One rank's pass through the trials of a study; methods are collective by default.

    Only rank 0 looks at the files, of which other nodes may have a stale view.
    """

    fabric: "MpiFabric"
    study: Study
    outcome: outcomes.StudyOutcome
    training: SharedTraining
    watchdog: Watchdog
    display: outcomes.StudyDisplay
    policy: FailurePolicy
    keeps_failures: bool

    def process_all(self) -> None:
        """Run or skip every trial, and last those for which the machine was too small.

        If it still is, they end the job, but only after the answer for all others.
        """
        jobs = self._process_rounds(runner.build_jobs(self.study, self.outcome.machine))
        if retried := self._on_first_rank(partial(self._excuse_last_faults, jobs)):
            trials = [job.trial for job in retried]
            self.outcome.failed = [x for x in self.outcome.failed if x[0] not in trials]
            self._process_rounds(retried)

    def _process_rounds(self, jobs: list[Job]) -> list[Job]:
        """Process `jobs` and the confirmations that follow, and return all of them."""
        processed = []
        while jobs:
            postponed = self._on_first_rank(partial(self._prepare_round, jobs))
            self._process(jobs, sorted({*range(len(jobs))} - {*postponed}))
            if postponed:
                self._on_first_rank(self._report_early)
            self._process(jobs, postponed)
            self._repeat_disturbed(jobs)
            processed += jobs
            add = partial(runner.add_confirmations, self.study, self.outcome)
            jobs = self._on_first_rank(add)
        return processed

    def _repeat_disturbed(self, jobs: Sequence[Job]) -> None:
        repeats: Iterator[list[Job]] = iter(())
        if self.fabric.rank == 0:
            from dsgd_bench.study.reuse import disturbed_trials  # it reads traces

            repeats = disturbed_trials.list_repeats(jobs, self.outcome)
        while (due := self._on_first_rank(partial(next, repeats, None))) is not None:
            self._process(due, range(len(due)))

    def _on_first_rank(self, function: Callable[[], _Result]) -> _Result:
        """Call `function` on rank 0 without a timeout, and broadcast its result."""
        seconds = self.outcome.machine.watchdog
        with rank_process.watch_trial(self.watchdog, self.fabric, None, None, seconds):
            result = None if self.fabric.rank else function()
            return cast(_Result, self.fabric.gather(result)[0])

    def _prepare_round(self, jobs: Sequence[Job]) -> list[int]:
        """On rank 0, review earlier failures; return the jobs that should run last."""
        trials, outcome = [job.trial for job in jobs], self.outcome
        for folder in map(outcome.places.of, trials) if self.keeps_failures else ():
            failed_forms.fail_if_often_killed(folder)
            fault = failed_forms.find_machine_fault(folder, outcome.began)
            if fault and not fault.is_selective:
                failed_forms.excuse(folder)
        outcome.count_open(trials)
        self.display.expecting(outcome.countdown)
        if outcome.confirmations:  # their forms have already finished other trials
            return []
        return trial_order.find_likely_failures(trials, outcome)

    def _excuse_last_faults(self, jobs: Sequence[Job]) -> list[Job]:
        """On rank 0, return the open jobs of the forms that the machine has failed."""
        outcome = self.outcome
        if not self.keeps_failures or outcome.stopped:
            return []
        located = [(job, outcome.places.of(job.trial)) for job in jobs]
        forms = {
            identify_form(job.trial)
            for job, folder in located
            if failed_forms.find_machine_fault(folder, outcome.began)
        }
        if forms:
            self._report_early()
        retried = []
        for job, folder in located:
            if folder.has_failed and identify_form(job.trial) in forms:
                failed_forms.excuse(folder)
                retried.append(job)
        return retried

    def _report_early(self) -> None:
        """On rank 0, report the results so far, if there are any."""
        outcome, report = self.outcome, self.policy.report_early
        has_results = outcome.finished or outcome.skipped
        if report and self.keeps_failures and has_results and not outcome.stopped:
            report(outcome.folder)

    def _process(self, jobs: Sequence[Job], indices: Sequence[int]) -> None:
        trials, places = [job.trial for job in jobs], self.outcome.places
        order = trial_order.postpone_weaker_forms(trials, indices, self.outcome)
        located = ((index, places.of(trials[index])) for index in order)
        for _ in indices:
            chosen = None if self.fabric.rank else next(located)
            index, folder = self.fabric.gather(chosen)[0]
            self._process_trial(jobs[index], folder)

    def _process_trial(self, job: Job, folder: TrialFolder) -> None:
        fabric, outcome, display = self.fabric, self.outcome, self.display
        with (
            nullcontext()
            if fabric.rank
            else runner.lock_and_start(
                job, folder, outcome, self.training, _prepare_trial
            )
        ) as decided:
            action = fabric.gather(decided)[0]
            if action is not Decision.ALREADY_FINISHED and fabric.rank == 0:
                outcome.announce(job.trial, display)
            if isinstance(action, Job):
                ready_job = outcome.with_previous_trial(action)
                result = _run_trial_on_ranks(
                    fabric, ready_job, folder, self.watchdog, display
                )
                outcome.record(job.trial, result, display)
            elif isinstance(action, TrialResult):
                outcome.record(job.trial, action, display)
            else:
                outcome.locked += action is Decision.LOCKED
                runner.record_not_run(action, folder, outcome, job.trial, display)


def _run_trial_on_ranks(
    fabric: "MpiFabric",
    job: Job,
    folder: TrialFolder,
    watchdog: Watchdog,
    display: outcomes.StudyDisplay,
) -> TrialResult:
    """Run one trial on its ranks of the job while the others wait.

    The outcome is never a failure, since one on any rank aborts the job.
    """
    trial_fabric = fabric.split(allocation.select_ranks(job.trial, fabric.nodes()))
    description = naming.describe_trial(job.trial)
    with (
        rank_supervisor.current_trial(folder, description, has_lease=not fabric.rank),
        rank_process.watch_trial(
            watchdog,
            fabric,
            trial_fabric,
            folder,
            extend_watchdog(job.trial, job.machine.watchdog),
        ),
    ):
        if trial_fabric is not None:
            run = rank_process.run_trial
            work = partial(run, trial_fabric, job, folder, display.evaluating, watchdog)
            rank_process.run_or_abort(trial_fabric, folder, work)
            trial_fabric.close()
        fabric.barrier()
    if trial_fabric is not None:
        del trial_fabric, work
        devices.release_trial_memory(job.trial.compute)
    markers = None if fabric.rank else (folder.stopped.exists(), folder.omission)
    stopped, omission = fabric.gather(markers)[0]
    if omission:
        return omitted(omission)
    return STOPPED if stopped else FINISHED


def _prepare_trial(job: Job, folder: TrialFolder) -> Job:
    """Prepare a locked folder for the ranks, and return the job that they will run."""
    kills = failed_forms.count_kills(folder) if job.trial.benchmark else 0
    trial_launch.clear_previous_run(job, folder)
    job.write(folder.job)
    failed_forms.record_kills(folder, kills)
    return job

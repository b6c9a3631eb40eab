"""Execution of a study inside an existing MPI job, on that job's ranks."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from dsgd_bench.errors import ConfigError, LaunchError, TraceError
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study
from dsgd_bench.study import lock, rank_process, runner
from dsgd_bench.study.decision import FINISHED, STOPPED, Decision, Ended, decide, failed
from dsgd_bench.study.watchdog import Watchdog

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric


def run_study_here(
    study: Study,
    machine: Machine,
    results: Path,
    display: runner.Display,
    fabric: "MpiFabric",
) -> runner.StudyOutcome:
    """Run the study on the ranks of the MPI job that this process belongs to.

    Raises
    ------
    LaunchError
        If a trial needs more ranks than the job has.
    """
    largest = max((trial.ranks for trial in study.trials), default=0)
    if largest > fabric.size:
        raise LaunchError(
            f"study {study.name} needs {largest} ranks but this MPI job has "
            f"{fabric.size}: start it with mpiexec -n {largest}, or without mpiexec"
        )
    outcome = runner.begun(results / study.name, machine)
    with rank_process.answering(fabric, machine.watchdog) as watchdog:
        for number, job in enumerate(runner.jobs_of(study, machine), 1):
            trial = job.trial
            # Only rank 0 looks it up: other nodes may have a stale view of the files.
            first = outcome.places.of(trial) if fabric.rank == 0 else None
            folder = fabric.gather(first)[0]
            with _held_by_first(fabric, job, folder, outcome.since) as decided:
                if decided is not Decision.SKIP:
                    display.starting(trial, number, len(study.trials))
                if isinstance(decided, Job):
                    informed = outcome.informed(decided)
                    ended = _on_ranks(fabric, informed, folder, watchdog, display)
                    runner.note(outcome, trial, ended, display)
                elif isinstance(decided, Ended):
                    runner.note(outcome, trial, decided, display)
                else:
                    outcome.elsewhere += decided is Decision.LEAVE
                    runner.pass_over(decided, folder, outcome, trial, display)
    return outcome


def _on_ranks(
    fabric: "MpiFabric",
    job: Job,
    folder: TrialFolder,
    watchdog: Watchdog,
    display: runner.Display,
) -> Ended:
    """Run one trial on the lowest ranks of the job while the others wait.

    The outcome is finished or stopped, since a failure on any rank aborts the job.
    """
    part = fabric.part(range(job.trial.ranks))
    with rank_process.in_trial(watchdog, fabric, part, folder, job.machine.watchdog):
        if part is not None:
            run = rank_process.run_trial
            work = partial(run, part, job, folder, display.evaluating)
            rank_process.guarded(part, folder, work)
            part.close()
        fabric.barrier()
    stopped: bool = fabric.gather(folder.stopped.exists())[0]
    return STOPPED if stopped else FINISHED


@contextmanager
def _held_by_first(
    fabric: "MpiFabric", job: Job, folder: TrialFolder, since: float
) -> Iterator[Job | Decision | Ended]:
    """Lock the folder on rank 0, decide there, and yield the result on all ranks.

    Yields the job, with verified inputs, if the trial is to be run. If the folder
    cannot be locked or written, yields a failure: no rank has started the trial yet,
    so the remaining trials can still run.
    """
    if fabric.rank:
        yield fabric.gather(None)[0]
        return
    with ExitStack() as holding:
        try:
            ours = holding.enter_context(lock.held(folder.path))
            decided = _readied(job, folder, decide(job, folder, since, ours=ours))
        except TraceError as error:
            decided = failed(str(error))
        yield fabric.gather(decided)[0]


def _readied(
    job: Job, folder: TrialFolder, decision: Decision
) -> Job | Decision | Ended:
    """Prepare a locked folder for the ranks if the decision is to run the trial."""
    if decision is not Decision.RUN:
        return decision
    try:
        job = runner.with_verified_inputs(job, folder)
    except ConfigError as error:
        return failed(str(error))
    try:
        runner.prepare(folder.path)
        runner.clear(job, folder)
        job.write(folder.job)
    except TraceError as error:
        return failed(folder.first_reason(str(error)))
    return job

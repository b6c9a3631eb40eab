"""The places in which `driver` runs a plan: new ranks, an MPI job, or the simulator."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar, cast

from dsgd_bench.errors import StoppedError
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study
from dsgd_bench.study import runner
from dsgd_bench.study.outcomes import StudyDisplay, StudyOutcome
from dsgd_bench.study.process_pool import SilentDisplay
from dsgd_bench.study.ranks.rank_launcher import RankLauncher
from dsgd_bench.study.ranks.series import trains_in_job
from dsgd_bench.trace.trials import SKIPPED_FOLDERS

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric
    from dsgd_bench.study.inside_job import FailurePolicy
    from dsgd_bench.study.simulation import SimulationDisplay

Result = TypeVar("Result")

Execute = Callable[[Study, Path, bool], StudyOutcome]
"""A function that runs a study in a results folder, silently if its last argument is
true."""


@contextmanager
def on_new_ranks(machine: Machine, display: StudyDisplay) -> Iterator[Execute]:
    """Launch the ranks; one launch serves the pilot, probes and race of each size.

    In a batch job, it also serves the sweep's trainings.
    """
    with RankLauncher(keeps_ranks=True) as shared:

        def execute(study: Study, results: Path, is_silent: bool) -> StudyOutcome:
            shown = SilentDisplay() if is_silent else display
            joins = all(trains_in_job(trial, machine) for trial in study.trials)
            if joins or study.name in SKIPPED_FOLDERS:
                return runner.run_study(study, machine, results, shown, launcher=shared)
            shared.dismiss()  # idle ranks must not disturb a trial
            return runner.run_study(study, machine, results, shown)

        yield execute


@contextmanager
def in_simulator(
    study: Study, display: "SimulationDisplay", processes: int
) -> Iterator[Execute]:
    """Simulate the batches of a study in at most so many processes."""
    from dsgd_bench.study.simulation import open_simulator

    with open_simulator(study, min(processes, len(study.trials))) as simulate:

        def execute(batch: Study, results: Path, is_silent: bool) -> StudyOutcome:
            return simulate(batch, results, SilentDisplay() if is_silent else display)

        yield execute


def drive_in_job(
    drive: Callable[[Execute], Result],
    machine: Machine,
    display: StudyDisplay,
    fabric: "MpiFabric",
    policy: "FailurePolicy",
) -> Result | None:
    """Call `drive` on rank 0, whose batches all ranks run. Collective.

    The other ranks return None, and every rank raises a `StoppedError` of the plan.
    """
    from dsgd_bench.study import inside_job
    from dsgd_bench.study.ranks.rank_process import heartbeat_only_watchdog

    waiting = ExitStack()  # for rank 0, which may read many traces between two batches

    def share(request: object) -> object:
        shared = fabric.gather(request)[0]
        waiting.close()
        return shared

    def run(study: Study, results: Path, is_silent: bool) -> StudyOutcome:
        shown = SilentDisplay() if is_silent else display
        outcome = inside_job.run_study_in_mpi_job(
            study, machine, results, shown, fabric, policy
        )
        waiting.enter_context(heartbeat_only_watchdog(fabric))
        return outcome

    def execute(study: Study, results: Path, is_silent: bool) -> StudyOutcome:
        share((study, results, is_silent))
        return run(study, results, is_silent)

    with waiting:
        waiting.enter_context(heartbeat_only_watchdog(fabric))
        if fabric.rank:
            while isinstance(request := share(None), tuple):
                run(*request)
            if request is not None:
                raise cast(StoppedError, request)
            return None
        try:
            result = drive(execute)
        except StoppedError as error:
            share(error)
            raise
        share(None)
        return result

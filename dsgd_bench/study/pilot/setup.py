"""The place where a pilot runs: in memory, in the simulator, or on MPI ranks."""

import math
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from dsgd_bench.batch import job_env
from dsgd_bench.config import tuned
from dsgd_bench.host import environment
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study
from dsgd_bench.study import gpu_memory, requested_gpus
from dsgd_bench.study.pilot.runs import is_workload
from dsgd_bench.study.pilot.stored_runs import RunStore


@dataclass(frozen=True)
class PilotSetup:
    """Where a pilot runs.

    Attributes
    ----------
    results : Path
        Parent directory of the study's results folder.
    machine : Machine, optional
        Launches the ranks of a pilot on MPI. Without it, the runs are simulated.
    announce : callable
        Receives each line of output.
    admit : callable
        Receives the estimated seconds before any run in memory, or None, and may raise
        an error.
    max_ranks : int
        The largest size that the command runs; 0 for the study's.
    launched_ranks : float
        As in `RunStore`.
    is_narrow : bool
        As in `PilotRuns`.
    """

    results: Path
    machine: Machine | None = None
    announce: Callable[[str], None] = lambda _: None
    admit: Callable[[float | None], None] = lambda _: None
    max_ranks: int = 0
    launched_ranks: float = math.inf
    is_narrow: bool = False

    def uses_mpi(self, study: Study) -> bool:
        """Return whether the runs use MPI ranks.

        Outside a job, a model on the CPU is simulated, which saves a launch per run.
        """
        backend = tuned.tune_options(study.tables).backend
        if self.machine is None or backend != "auto":
            return self.machine is not None and backend == "mpi"
        is_in_job = job_env.job_variables() is not job_env.NO_JOB
        has_job = is_in_job or environment.is_rank() or self.machine.batch
        needs_gpu = any(map(requested_gpus.needs_gpu, study.trials))
        return needs_gpu or bool(has_job and is_workload(study))

    def open_store(self, study: Study) -> RunStore | None:
        """Return the stored runs of a study's pilot; None if they stay in memory."""
        ranks = 0
        if self.uses_mpi(study):
            ranks = max(trial.mpi_ranks for trial in study.trials)
            ranks = min(ranks, self.max_ranks or ranks)
        elif not is_workload(study):
            return None
        folder, machine = self.results / study.name, self.machine or Machine()
        check = None
        if ranks and any(map(requested_gpus.needs_gpu, study.trials)):
            check = partial(gpu_memory.check_rows, study.trials, self.announce)
        return RunStore(
            folder, ranks, machine, self.launched_ranks, self.announce, check
        )

"""Protection of a login node from the long searches of ``--tune``, and their pilot."""

from dsgd_bench.batch import job_env
from dsgd_bench.errors import DsgdError
from dsgd_bench.io import printing
from dsgd_bench.io.phrases import format_roughly
from dsgd_bench.study.resolution import Resolution

MAX_SECONDS = 120.0
"""Longest computation that ``submit`` makes outside a job."""


class JobDueError(DsgdError):
    """The work needs a batch job of `ranks` ranks, which then submits the trials."""

    def __init__(self, ranks: int) -> None:
        super().__init__(ranks)
        self.ranks = ranks


def check_duration(resolution: Resolution, work: str, seconds: float | None) -> None:
    """Leave `work` of many or unknown `seconds` to a job, in a submission to Slurm.

    Raises
    ------
    JobDueError
        With the ranks of one node, or of the largest trial if searches run on MPI.
    """
    request, study, machine = (
        resolution.request,
        resolution.whole,
        resolution.site.machine,
    )
    slurm = machine.slurm
    is_in_job = job_env.job_variables() is not job_env.NO_JOB
    if slurm is None or request.command != "submit" or is_in_job:
        return
    if seconds is not None and seconds <= MAX_SECONDS:
        return
    from dsgd_bench.tools.tuning.study_tuning import TuningSetup, searches_on_mpi

    duration = "an unknown time"
    if seconds is not None:
        duration = f"about {format_roughly(seconds)}"
    printing.print_stderr(f"dsgd-bench: {work} takes {duration}, so it runs in a job")
    ranks = max(trial.mpi_ranks for trial in study.trials)
    setup = TuningSetup(request.results, machine=machine)
    if not searches_on_mpi(study, setup):
        ranks = min(ranks, slurm.ranks_per_node)
    raise JobDueError(ranks)

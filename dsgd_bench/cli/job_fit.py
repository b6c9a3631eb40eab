"""Reduction of a sweep over sizes to those that fit the job's tasks and GPUs."""

import argparse
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from dsgd_bench.host import environment
from dsgd_bench.io import printing
from dsgd_bench.io.phrases import join_names, pluralize

if TYPE_CHECKING:
    from dsgd_bench.spec.machine import Machine
    from dsgd_bench.spec.trial import Study
    from dsgd_bench.study.gpu_fit import GpuLimit


class _FittedSizes(str):
    """An override of the sizes that the user has not written."""


def skip_oversized(
    arguments: argparse.Namespace,
    study: "Study",
    machine: "Machine",
    node_sizes: Sequence[int],
) -> str:
    """Add an override without the sizes that exceed the job, and return the reason.

    `node_sizes` has the ranks on each node of the enclosing MPI job, if there is one.
    Nothing changes if all sizes fit or none does, or for a benchmark, chosen trials or
    zipped keys. The checks of `study.allocation` then apply.
    """
    from dsgd_bench.study import allocation

    table = study.tables.get("study", {})
    if (
        arguments.ranks
        or arguments.trials
        or "zip" in table
        or study.trials[0].benchmark
    ):
        return ""
    job = node_sizes or allocation.batch_allocation(machine)
    if "nodes" in table:
        unit, available = "node", len(job)
        sizes = sorted({trial.nodes for trial in study.trials})
    else:
        # Unlike srun, mpiexec can start more ranks than a batch job has tasks.
        is_srun = Path(machine.launcher[0]).name == "srun"
        tasks = node_sizes or (allocation.requested_tasks() if is_srun else ())
        unit, available = "rank", sum(tasks)
        sizes = sorted({trial.mpi_ranks for trial in study.trials})
    fitting = [size for size in sizes if size <= available]
    skipped = [str(size) for size in sizes if size > available]
    if not (fitting and skipped):
        return ""
    arguments.set = [*arguments.set, _FittedSizes(f"study.{unit}s={fitting}")]
    return (
        f"the trials on {join_names(skipped)} {unit}s are skipped, because this job "
        f"has only {pluralize(available, unit)}"
    )


def fit_to_gpus(
    arguments: argparse.Namespace, study: "Study", machine: "Machine"
) -> "Study":
    """Return a sweep without the default sizes at which ranks would share a GPU.

    Inside an MPI job, this is collective.
    """
    from dsgd_bench.config import read_study, sweep
    from dsgd_bench.study import gpu_fit

    if not (gpu_fit.is_shipped_sweep(study) and gpu_fit.uses_gpus(study)):
        return study
    written = [x for x in arguments.set if not isinstance(x, _FittedSizes)]
    keys = sweep.override({}, written).get("study", {})
    selects = getattr(arguments, "ranks", None) or getattr(arguments, "trials", None)
    if selects or "ranks" in keys or "nodes" in keys:
        return study
    sizes, reason = gpu_fit.fit_sizes(study, _find_limit(arguments, study, machine))
    if not sizes:
        return study
    if not environment.launcher_rank():
        printing.print_stderr(f"dsgd-bench: {reason}")
    arguments.set = [*arguments.set, _FittedSizes(f"study.ranks={sizes}")]
    return read_study(study, {"study.ranks": sizes})


def describe_shared_gpus(
    arguments: argparse.Namespace, study: "Study", machine: "Machine"
) -> str:
    """Return a warning if ranks will share GPUs; collective inside an MPI job."""
    from dsgd_bench.study import gpu_fit

    if not gpu_fit.uses_gpus(study):
        return ""
    return gpu_fit.describe_sharing(study, _find_limit(arguments, study, machine))


def _find_limit(
    arguments: argparse.Namespace, study: "Study", machine: "Machine"
) -> "GpuLimit | None":
    from dsgd_bench.study import gpu_fit

    if arguments.rank_nodes:
        return gpu_fit.find_limit_in_job(arguments.rank_nodes, arguments.gather_gpus())
    is_new_job = arguments.nodes_of == "machine"
    return gpu_fit.find_limit(study.trials[0], machine, is_new_job=is_new_job)

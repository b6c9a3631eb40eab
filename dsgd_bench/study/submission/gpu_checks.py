"""Checks of the GPUs and the GPU transport that a submission requests."""

import os
from collections.abc import Iterator, Sequence

from dsgd_bench.arrays import cuda_environment
from dsgd_bench.arrays.cuda_environment import format_install_command
from dsgd_bench.batch.groups import Submission, TrialGroup
from dsgd_bench.batch.slurm import gpus, partitions
from dsgd_bench.config import sweep
from dsgd_bench.config.machine import load_toml
from dsgd_bench.errors import ConfigError
from dsgd_bench.host import mpi_bugs
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Trial


def check_gpus(submission: Submission, groups: Sequence[TrialGroup]) -> list[str]:
    """Return warnings about the jobs' GPUs, or raise a `ConfigError`."""
    trials = [trial for group in groups for trial in group.trials]
    warnings = list(_check_gpu_allocation(trials, submission.machine))
    for group in groups:
        if any(trial.compute.device == "cuda" for trial in group.trials):
            _check_gpu_aware_setting(submission)
            warnings += _check_gpu_count(submission, group)
    return warnings


def _check_gpu_aware_setting(submission: Submission) -> None:
    """Reject a request for GPU-aware MPI if the ranks will load a wheel's library."""
    machine = submission.machine
    variables = " ".join([*os.environ, *machine.env, *submission.batch.preamble])
    if machine.gpu.transport != "gpu-aware" or "MPI4PY_LIBMPI" in variables:
        return
    if mpi_bugs.installed_wheel():
        raise ConfigError(
            f"gpu.transport is 'gpu-aware' in {submission.machine_file}, but the jobs "
            "would load the MPI library of a Python wheel, which is not GPU-aware: "
            "remove that key, or uninstall the wheel and use the site's library"
        )


def _check_gpu_count(submission: Submission, group: TrialGroup) -> Iterator[str]:
    """Reject a job with fewer GPUs than ranks, unless the user wrote the device."""
    slurm = submission.machine.slurm
    if not (slurm and (per_node := gpus.count_per_node(slurm))):
        return
    is_node_short = per_node < group.ranks_per_node
    if not is_node_short and group.gpus >= group.ranks:
        return
    shortage = (
        f"the job of {group.ranks} ranks requests only {pluralize(group.gpus, 'GPU')}: "
        "request them with a slurm.gpus_per_node that equals slurm.ranks_per_node"
    )
    written = sweep.list_keys(load_toml(submission.study.path), "compute")
    written |= {change.partition("=")[0].strip() for change in submission.changes}
    if "compute.device" not in written:
        raise ConfigError(f"{shortage}, or add --set compute.device=cuda to share them")
    if not is_node_short:  # `size_fit.describe_sharing` covers that case
        yield shortage


def _check_gpu_allocation(trials: Sequence[Trial], machine: Machine) -> Iterator[str]:
    """Warn if Slurm cannot allocate the requested GPUs, or some would stay idle."""
    slurm = machine.slurm
    if not (slurm and trials and gpus.count_per_node(slurm)):
        return
    if slurm.gpus_per_node and partitions.SlurmCluster().lacks_gpu_resource:
        yield (
            "this Slurm does not allocate GPUs (GresTypes), so the jobs request none: "
            "make sure that slurm.partition or slurm.constraint selects nodes with GPUs"
        )
    # A benchmark selects the GPUs itself, or says why it cannot.
    if all(trial.compute.device == "cpu" and not trial.benchmark for trial in trials):
        advice = "add --set compute.device=cuda, or remove the request"
        if not cuda_environment.has_cupy():
            advice += f"; GPUs need CuPy: {format_install_command()}"
        yield (
            f"the machine file requests GPUs, but the study computes on CPUs: {advice}"
        )
    requested = gpus.count_per_node(slurm)
    uses_gpus = any(trial.compute.device == "cuda" for trial in trials)
    if uses_gpus and slurm.ranks_per_node < requested:
        yield (
            f"each rank uses one GPU, so the jobs use at most {slurm.ranks_per_node} "
            f"of a node's {requested} GPUs: set slurm.ranks_per_node = {requested}"
        )

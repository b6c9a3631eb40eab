"""Warnings, before a job is queued, of a Slurm request that wastes its GPUs."""

from collections.abc import Iterator, Sequence

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.network import AVERAGING_CORES
from dsgd_bench.spec.trial import Trial


def check_gpu_request(trials: Sequence[Trial], machine: Machine) -> Iterator[str]:
    """Warn if `trials` would leave GPUs idle, or lack the cores for staged windows."""
    slurm = machine.slurm
    on_gpus = [trial for trial in trials if trial.compute.device == "cuda"]
    if not (slurm and on_gpus):
        return
    if slurm.ranks_per_node < slurm.gpus_per_node:
        yield (
            f"each rank uses one GPU, so the jobs use at most {slurm.ranks_per_node} "
            f"of a node's {slurm.gpus_per_node} GPUs: set slurm.ranks_per_node = "
            f"{slurm.gpus_per_node}"
        )
    cores = slurm.cores_per_rank or machine.threads_per_rank
    if cores < AVERAGING_CORES and any(
        ALGORITHMS[trial.algorithm.kind].one_sided
        for trial in on_gpus
        if trial.nodes > 1 or trial.mpi_ranks > slurm.ranks_per_node
    ):
        yield (
            f"between nodes, AD-PSGD averages models on {AVERAGING_CORES} cores per "
            f"rank, but the jobs request {cores}, which handicaps it: set "
            f"slurm.cores_per_rank = {AVERAGING_CORES}"
        )

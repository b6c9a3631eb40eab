"""The software throttle of ``[large_messages]`` for ranks that share one host."""

import os
from pathlib import Path

from msgspec import structs

from dsgd_bench.config.cells import conditions
from dsgd_bench.config.study import read_study
from dsgd_bench.host import environment
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study, Trial

HOST_FILE_VARIABLES = (
    "HYDRA_HOST_FILE",
    "I_MPI_HYDRA_HOST_FILE",
    "OMPI_MCA_orte_default_hostfile",
    "PRTE_MCA_prte_default_hostfile",
)

HOST_OPTIONS = {"f", "H", "host", "hosts", "hostfile", "machinefile", "rankfile"}


def with_throttle(study: Study, machine: Machine) -> Study:
    """Return a study whose large messages are throttled if they cross no network."""
    options = conditions.read_options(study.tables)
    if options is None or options.throttled is not None:
        return study
    large = [trial for trial in study.trials if trial.compute.parameters]
    if not large or large[0].network or not _has_one_host(large[0], study, machine):
        return study
    throttled = read_study(study, {"large_messages.throttled": True})
    # The caller may have selected or changed trials.
    rows = {(trial.algorithm.kind, trial.seed) for trial in large}
    trials = [trial for trial in study.trials if not trial.compute.parameters]
    for position, trial in enumerate(throttled.trials):
        if trial.compute.parameters and (trial.algorithm.kind, trial.seed) in rows:
            trials.insert(position, trial)
    return structs.replace(throttled, trials=tuple(trials))


def _has_one_host(trial: Trial, study: Study, machine: Machine) -> bool:
    """Return whether a trial's ranks are known to share a host."""
    if trial.nodes:
        return trial.nodes == 1
    if len(study.allocation) > 1:  # a small trial runs on the fewest nodes
        return trial.mpi_ranks <= study.allocation[0]
    if environment.is_rank():
        return bool(study.allocation)
    if machine.node_sizes:
        return trial.mpi_ranks <= machine.node_sizes[0]
    program, *arguments = machine.launcher
    options = {argument.lstrip("-").partition("=")[0] for argument in arguments}
    has_host_file = any(
        x in os.environ or x in machine.env for x in HOST_FILE_VARIABLES
    )
    is_mpiexec = Path(program).name.startswith(("mpiexec", "mpirun"))
    return is_mpiexec and not (machine.slurm or has_host_file or options & HOST_OPTIONS)

"""Cleanup of stale MPICH shared-memory segments on the nodes of a requeued job.

Under Slurm's PMI2, a job step has the same name before and after the job is requeued.
MPICH derives its segment names from that name, so new ranks attach to segments left by
killed ranks, and fail or hang in ``MPI_Init`` (MPICH 5.0.2, Slurm 22.05).
"""

import os
import subprocess
from collections.abc import Mapping
from pathlib import Path

from dsgd_bench.batch import job_env
from dsgd_bench.batch.slurm import step
from dsgd_bench.host import environment, open_files, shared_memory
from dsgd_bench.io import printing
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.ranks import launch

REMOVE_SCRIPT = (
    "for left in /dev/shm/mpich_shm_*; do "
    'grep -qsF "$left" /proc/[0-9]*/maps || rm -f "$left"; done'
)
"""Shell command that removes this user's segments if no process has them mapped."""

TIMEOUT_SECONDS = 60
"""Seconds after which the cleanup is abandoned and the run continues."""


def cleanup_command(machine: Machine, variables: Mapping[str, str]) -> list[str]:
    """Return the command that removes stale segments from all nodes of this job.

    Returns
    -------
    list of str
        Empty if no cleanup is needed: PMI2 is not used, or the job was not requeued.

    Raises
    ------
    ConfigError
        If the restart count or node count in the environment is not a number.
    """
    job = job_env.job_variables(variables)
    restarts = environment.read_integer(job.restarts, variables)
    if not restarts or launch.find_srun_plugin(machine, variables) != "pmi2":
        return []
    nodes = environment.read_integer(job.nodes, variables) or 1
    one_task_per_node = [f"--nodes={nodes}", f"--ntasks={nodes}", "--ntasks-per-node=1"]
    return ["srun", "--mpi=none", *one_task_per_node, "sh", "-c", REMOVE_SCRIPT]


def remove_on_this_node(folder: Path = shared_memory.SHM) -> None:
    """Remove this node's stale segments, in a rank that the user's ``srun`` started.

    Other ranks may be in ``MPI_Init`` already. Their segments are newer than this task,
    since Slurm forks all tasks of a node before it lets any run. The lock prevents a
    name from being removed again after a faster rank has reused it.
    """
    if not environment.read_integer(job_env.job_variables().restarts):
        return
    task = environment.read_integer(step.TASK_PID_VARIABLE) or os.getpid()
    started = shared_memory.start_time(task) or 0.0
    marker = open_files.SearchMarker(folder, "segments")
    with open_files.lock_folder(folder, TIMEOUT_SECONDS) as is_locked:
        if is_locked and not marker.is_newer(started):
            is_clean = shared_memory.remove_unused(
                "mpich_shm_*", started - 1.0, folder, TIMEOUT_SECONDS
            )
            marker.update(has_left_files=not is_clean)


def remove(machine: Machine) -> None:
    """Remove stale segments from all nodes of this job, before a rank starts there."""
    if not (command := cleanup_command(machine, os.environ)):
        return
    try:
        subprocess.run(
            command, stdin=subprocess.DEVNULL, timeout=TIMEOUT_SECONDS, check=True
        )
    except (OSError, subprocess.SubprocessError) as error:
        printing.print_stderr(
            "dsgd-bench: stale shared-memory segments in /dev/shm could not be "
            f"removed ({error}); if ranks fail in MPI_Init, use mpiexec as the "
            "launcher"
        )

"""Start-up of MPI in a user's own training script, with checks of the launcher."""

import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from dsgd_bench.errors import LaunchError
from dsgd_bench.host import environment
from dsgd_bench.pytorch.torchrun import placement, startup
from dsgd_bench.study.ranks import rank_process

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric


def connect() -> "MpiFabric":
    """Initialize MPI and return the fabric of all ranks; one rank without a launcher.

    Raises
    ------
    LaunchError
        If the processes cannot form one MPI job. Each would otherwise train alone, and
        appear to work.
    """
    if placement.is_active() and started_processes() > 1:
        return rank_process.connect(initialize=startup.initialize_mpi)
    reject_torch_launcher()
    return rank_process.connect()


def started_processes() -> int:
    """Return the number of processes that the launcher reports, without MPI."""
    by_torchrun = placement.is_active() and environment.read_integer("WORLD_SIZE")
    return by_torchrun or environment.launcher_world_size() or 1


def is_alone() -> bool:
    """Return whether this process is known, without MPI, to be the only rank."""
    has_unknown_size = environment.is_rank() and not environment.launcher_world_size()
    return started_processes() == 1 and not has_unknown_size


def reject_torch_launcher() -> None:
    """Reject several processes from a launcher like torchrun that has no store.

    ``WORLD_SIZE`` alone is not evidence of such a launcher, because job scripts and
    programs under ``mpiexec`` or ``srun`` often set it themselves.
    """
    processes = environment.read_integer("WORLD_SIZE") or 1
    is_foreign = "LOCAL_RANK" in os.environ and environment.launcher_rank() is None
    if processes > 1 and is_foreign:
        script = script_name()
        raise LaunchError(
            f"a torch.distributed launcher started {processes} processes that cannot "
            "form an MPI job, so each would train alone: start the script with "
            f"`torchrun --nproc-per-node {processes} {script}`, `mpiexec -n "
            f"{processes} python {script}`, or srun"
        )


def script_name() -> str:
    """Return the file name of the running script, or a placeholder if there is none."""
    name = Path(sys.argv[0]).name if sys.argv else ""
    return name if name.endswith(".py") else "SCRIPT"

"""Initialization of MPI in a rank that torchrun has started."""

import json
import os
import socket
import subprocess
import sys

from dsgd_bench.errors import LaunchError
from dsgd_bench.fabric.mpi import initialization
from dsgd_bench.pytorch.torchrun.placement import Placement, restarts_failed_ranks

FAMILIES = ("mpich", "intel")
"""The MPI libraries that speak PMI-1 on an inherited socket."""

OUTER_VARIABLES = ("PMI_", "PMIX_", "OMPI_COMM_WORLD_", "MPI_LOCAL", "I_MPI_PMI")
"""Prefixes of the variables of an ``srun`` or ``mpiexec`` that has started torchrun."""

SURVIVOR_VARIABLES = {"UCX_MODULES": "^cma"}
"""Settings for jobs that torchrun restarts. UCX aborts a rank whose cross-memory attach
finds the peer dead, so that rank could not keep its state."""

SERVER_MODULE = "dsgd_bench.pytorch.torchrun.pmi_server"

_servers: list["subprocess.Popen[bytes]"] = []  # they end after the interpreter
_notices: list[int] = []


def initialize_mpi() -> None:
    """Wait for all of torchrun's processes, and initialize MPI with them as its ranks.

    Raises
    ------
    LaunchError
        If the MPI library cannot join, is initialized already, or a rank is missing.
    """
    from dsgd_bench.host import mpi_bugs

    place = Placement.read()
    if restarts_failed_ranks():
        for name, value in SURVIVOR_VARIABLES.items():
            os.environ.setdefault(name, value)  # UCX reads it as the library is loaded
    library = initialization.load_library()
    if mpi_bugs.identify_library(library)[0] not in FAMILIES:
        raise _library_error(library, place)
    if initialization.world_size() is not None:
        raise LaunchError(
            "mpi4py.MPI was imported before torchrun's processes formed an MPI job, so "
            "each is alone: call dsgd_bench.pytorch.init_process_group() before that "
            "import, or start the script with mpiexec"
        )
    descriptor = _start_server(place)
    for name in [name for name in os.environ if name.startswith(OUTER_VARIABLES)]:
        del os.environ[name]
    os.environ.update(
        PMI_FD=str(descriptor),
        PMI_RANK=str(place.rank),
        PMI_SIZE=str(place.size),
        MPIR_CVAR_PMI_VERSION="1",
    )
    initialization.initialize()
    del os.environ["PMI_FD"]  # subprocesses do not inherit the socket
    if initialization.world_size() != place.size:
        raise _library_error(library, place)


def failure_notices() -> int | None:
    """Return the pipe that tells this rank why its job has failed, if it has one."""
    return _notices[-1] if _notices else None


def _library_error(library: str, place: Placement) -> LaunchError:
    name = " ".join(library.partition(",")[0].split())
    return LaunchError(
        f"the MPI library ({name}) cannot join the processes of torchrun: start the "
        f"script with `mpiexec -n {place.size}` or srun, or use an environment with "
        "MPICH instead (pip install mpich)"
    )


def _start_server(place: Placement) -> int:
    """Start this rank's PMI server, and return its socket once all ranks have one."""
    own, theirs = socket.socketpair()
    own.settimeout(None)
    theirs.settimeout(None)
    reader, writer = os.pipe()
    _notices.append(reader)
    with own:
        with theirs, os.fdopen(writer, "wb"):
            arguments = json.dumps([theirs.fileno(), writer, place, os.getpid()])
            server = subprocess.Popen(
                [sys.executable, "-P", "-m", SERVER_MODULE, arguments],
                env=os.environ | {"PYTHONPATH": os.pathsep.join(map(str, sys.path))},
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                pass_fds=[theirs.fileno(), writer],
                start_new_session=True,  # torchrun kills the rank's process group
            )
        _servers.append(server)
        with own.makefile("rb", buffering=0) as lines:
            line = lines.readline().decode("latin-1")
        if line != "\n":
            raise LaunchError(
                line.strip()
                or f"the PMI server of rank {place.rank} has ended: see its output"
            )
        return own.detach()

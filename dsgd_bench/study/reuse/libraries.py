"""The MPI library, NCCL and GPU driver of a stored trial, and those of today's ranks.

A library's version is that of the file which the ranks load, whatever package is
installed. So unless this process is a rank, a new one with their environment is asked.
"""

import json
import os
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import cache
from importlib import import_module
from typing import Any

from dsgd_bench.errors import DsgdError
from dsgd_bench.host import environment
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.ranks import launch

MPI, NCCL = "the MPI library", "NCCL"
DRIVERS = {"driver": "the GPU driver's API version", "driver_release": "the GPU driver"}
"""The names of a driver's versions, by their keys in `Gpu.describe`."""

PRINT_MPI_LIBRARY = (
    "import mpi4py; mpi4py.rc.initialize = False; from mpi4py import MPI; "
    "print(MPI.Get_library_version())"
)
PRINT_GPU_LIBRARIES = (
    f"import json; from {__name__} import load_gpu_libraries as load; "
    "print(json.dumps(load(uses_torch={})))"
)


def read_stored(facts: Mapping[str, Any]) -> dict[str, str]:
    """Return the versions that the provenance of a measured trial has."""
    versions = {MPI: facts.get("mpi_library")}
    for key in "gpu_collectives", "gpu_group_collectives":
        if isinstance(library := facts.get(key), Mapping) and library.get("version"):
            versions[NCCL] = library["version"]
    gpus = facts.get("gpus")
    if isinstance(gpus, list) and gpus and isinstance(gpus[0], Mapping):
        versions |= {name: gpus[0].get(key) for key, name in DRIVERS.items()}
    return {name: str(version) for name, version in versions.items() if version}


def ask_mpi_library(machine: Machine) -> str:
    """Return the library that the ranks would load; "" if they would find none."""
    if environment.is_rank() and "mpi4py.MPI" in sys.modules:
        text = sys.modules["mpi4py.MPI"].Get_library_version()
    else:
        text = _run_like_a_rank(PRINT_MPI_LIBRARY, machine)
    return str(text).partition("\n")[0].strip("\0 ")


def ask_gpu_libraries(machine: Machine, *, uses_torch: bool) -> dict[str, str]:
    """Return the versions of NCCL and the driver that ranks here would load."""
    if environment.is_rank():
        return load_gpu_libraries(uses_torch=uses_torch)
    lines = _run_like_a_rank(PRINT_GPU_LIBRARIES.format(uses_torch), machine)
    with suppress(ValueError, IndexError):
        return dict(json.loads(lines.splitlines()[-1]))
    return {}


def load_gpu_libraries(*, uses_torch: bool) -> dict[str, str]:
    """Load NCCL and the driver into this process, and return their versions."""
    versions = {}
    with suppress(DsgdError, ImportError):  # the trial reports what is missing
        if uses_torch:
            import_module("torch")  # the first NCCL to be loaded serves all libraries
        from dsgd_bench.arrays import cuda
        from dsgd_bench.fabric.gpu import nccl_library

        for key, version in cuda.describe_driver().items():
            versions[DRIVERS[key]] = str(version or "")
        if not nccl_library.load_error():
            versions[NCCL] = nccl_library.version()
    return versions


def has_run_here(facts: Mapping[str, Any], machine: Machine) -> bool:
    """Return whether a launch would put rank 0 on this host, judging by the last."""
    hosts = facts.get("hosts")
    if not (isinstance(hosts, list) and hosts):
        return True
    if str(hosts[0]).partition(".")[0] == os.uname().nodename.partition(".")[0]:
        return True
    return len(set(map(str, hosts))) == 1 and machine.launcher == Machine().launcher


def _run_like_a_rank(code: str, machine: Machine) -> str:
    with suppress(DsgdError):  # the launch reports it
        variables = launch.launcher_environment(1, machine, sys.executable)
        return _run_python(code, tuple(variables.items()))
    return ""


@cache
def _run_python(code: str, variables: tuple[tuple[str, str], ...]) -> str:
    process = subprocess.run(
        [sys.executable, "-P", "-c", code],
        env=dict(variables),
        capture_output=True,
        check=False,
    )
    return process.stdout.decode(errors="replace")

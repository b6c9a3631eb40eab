"""Causes of and remedies for an MPI library or launcher that cannot be found.

Where the site's MPI module is loaded, a wheel is no remedy: it would shadow the site's
library.
"""

import os
import re
import shutil
from collections.abc import Mapping
from pathlib import Path

from dsgd_bench.host.environment import site_mpi

ABSENT_LIBRARY = re.compile(
    r"(.*/)?libmpi\.so[.\d]*: cannot open shared .*: No such .*"
)
"""The dynamic loader's message for an MPI library that does not exist."""

MPI4PY_HEADING = "cannot load MPI library"
"""First line of mpi4py's error if its search fails; each other line is an attempt."""

CRAY_EXPORT = "export LD_LIBRARY_PATH=$CRAY_LD_LIBRARY_PATH:$LD_LIBRARY_PATH"


def explain_library(error: str, variables: Mapping[str, str]) -> str:
    """Return the cause and the remedy, given the error of importing ``mpi4py.MPI``."""
    lines = [line for line in error.splitlines() if line != MPI4PY_HEADING]
    failures = [line for line in lines if not ABSENT_LIBRARY.fullmatch(line)]
    cause = "; ".join(dict.fromkeys(failures))
    if not cause and not error.startswith(MPI4PY_HEADING):
        # The search has succeeded, but the extension module needs another file name.
        name = error.partition(":")[0]
        return (
            f"mpi4py needs {name}, which this MPI installation lacks: link that name "
            "to its libmpi.so in a folder of LD_LIBRARY_PATH, or run `pip install "
            "--force-reinstall --no-binary mpi4py mpi4py`"
        )
    if path := variables.get("MPI4PY_LIBMPI"):
        return f"{cause or 'not found'}: correct or unset MPI4PY_LIBMPI={path}"
    return f"{cause or 'libmpi was not found'}: {_library_remedy(cause, variables)}"


def _library_remedy(cause: str, variables: Mapping[str, str]) -> str:
    if "CRAY_MPICH_DIR" in variables:
        folders = _folders(variables, "CRAY_LD_LIBRARY_PATH")
        if not any((folder / "libmpi.so.12").exists() for folder in folders):
            return f"run `module load cray-mpich-abi`, and then `{CRAY_EXPORT}`"
        if not folders <= _folders(variables, "LD_LIBRARY_PATH"):
            return f"run `{CRAY_EXPORT}`"
    if "cannot open shared object" in cause:
        return (
            "load the module of that dependency, or add its folder to LD_LIBRARY_PATH"
        )
    folder = None if cause else _library_folder_of_mpiexec(variables)
    if folder and folder not in _folders(variables, "LD_LIBRARY_PATH"):
        return f"run `export LD_LIBRARY_PATH={folder}:$LD_LIBRARY_PATH`"
    if site := site_mpi(variables):
        return f"set MPI4PY_LIBMPI to the path of the libmpi of {site}"
    return "load the site's MPI module, or run `pip install mpich`"


def _folders(variables: Mapping[str, str], name: str) -> set[Path]:
    return {Path(entry) for entry in variables.get(name, "").split(os.pathsep) if entry}


def _library_folder_of_mpiexec(variables: Mapping[str, str]) -> Path | None:
    """Return the folder of the library whose ``mpiexec`` is on the PATH, if any."""
    launcher = shutil.which("mpiexec", path=variables.get("PATH", ""))
    if launcher is None:
        return None
    libraries = sorted(Path(launcher).parent.parent.glob("lib*/libmpi.so*"))
    return libraries[0].parent if libraries else None


def launcher_remedy(variables: Mapping[str, str]) -> str:
    """Return the remedy for a missing ``mpiexec``."""
    if site := site_mpi(variables):
        return (
            f"{site} comes without it, so pass --machine with a file whose launcher "
            "is the site's, such as srun"
        )
    return (
        "load the site's MPI module, run `pip install mpich`, or set another launcher "
        "in the machine file"
    )

"""Loading and initialization of MPI as two steps; an import of mpi4py does both."""

import os

from dsgd_bench.errors import LaunchError


def load_library() -> str:
    """Load the library without initializing it, and return its name and version."""
    try:
        import mpi4py

        mpi4py.rc(initialize=False, finalize=True)
        from mpi4py import MPI
    except (ImportError, RuntimeError) as error:
        raise missing_library_error(error) from None
    return MPI.Get_library_version().partition("\n")[0].strip("\0 ")


def missing_library_error(cause: Exception) -> LaunchError:
    """Return the error for a failed import of ``mpi4py.MPI``."""
    from dsgd_bench.host import missing_mpi

    explanation = missing_mpi.explain_library(str(cause), os.environ)
    return LaunchError(f"no MPI library can be loaded: {explanation}")


def initialize() -> None:
    """Initialize the loaded library for several threads; collective."""
    from mpi4py import MPI

    MPI.Init_thread(MPI.THREAD_MULTIPLE)


def world_size() -> int | None:
    """Return the number of ranks, or None before the initialization."""
    from mpi4py import MPI

    return MPI.COMM_WORLD.size if MPI.Is_initialized() else None

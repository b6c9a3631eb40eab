"""Checks of the software that every trial needs, which fail a study only once.

The ranks decide, because their environment may differ from the launching process's.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import cache

from dsgd_bench.arrays import cuda_environment
from dsgd_bench.errors import InstallationError
from dsgd_bench.fabric.mpi import initialization
from dsgd_bench.host import packages
from dsgd_bench.io import machine_faults, printing
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.trial import Trial


def check_mpi4py() -> None:
    """Raise an `InstallationError` if this process imports an outdated mpi4py."""
    if (mpi4py := packages.inspect_package("mpi4py")).is_outdated:
        raise InstallationError(mpi4py.explain_outdated())


def check_mpi() -> None:
    """Initialize MPI, and check mpi4py and the library on all ranks; collective.

    Raises
    ------
    InstallationError
        On all ranks, if any has an outdated mpi4py or too little thread support.
    LaunchError
        If this rank cannot load an MPI library.
    """
    mpi4py = packages.inspect_package("mpi4py")
    try:
        fault = initialization.explain_thread_level()
    except (ImportError, RuntimeError) as error:
        check_mpi4py()  # an old one cannot find the libraries of wheels
        raise initialization.missing_library_error(error) from None
    if mpi4py.is_outdated:
        fault = mpi4py.explain_outdated()
    if fault := initialization.share_first(machine_faults.with_host(fault)):
        raise InstallationError(fault)


def check_cupy(trials: Iterable[Trial], is_settled: Callable[[Trial], bool]) -> None:
    """Raise a `ConfigError` if an open trial needs CuPy, and this rank lacks it."""
    on_gpus = [trial for trial in trials if trial.compute.device != "cpu"]
    if not cuda_environment.has_cupy() and not all(map(is_settled, on_gpus)):
        raise cuda_environment.missing_cupy_error("it is not installed")


def order_to_fail_early(jobs: Sequence[Job]) -> list[Job]:
    """Put the trials on GPUs first if the ranks probably lack CuPy."""
    if cuda_environment.has_cupy():
        return list(jobs)
    return sorted(jobs, key=lambda job: job.trial.compute.device == "cpu")


@cache
def warn_of_outdated_packages() -> None:
    """Name each outdated package other than mpi4py, once; trials may still work."""
    for name in sorted(packages.MINIMUM_VERSIONS.keys() - {"mpi4py"}):
        if (package := packages.inspect_package(name)).is_outdated:
            printing.print_stderr(f"dsgd-bench: warning: {package.explain_outdated()}")

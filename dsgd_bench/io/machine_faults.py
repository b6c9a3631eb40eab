"""Faults of the machine among the reasons of failed trials, and their remedies.

They are recognized by their text, because many come from libraries and launchers.
"""

import platform
import re
from typing import NamedTuple

OUT_OF_MEMORY = "out of memory"
WRONG_DATA = "MPI delivered wrong data"

MEMORY_PATTERN = (
    rf"{OUT_OF_MEMORY}|oom.kill|MemoryError|Cannot allocate memory|page-lock "
)


class MachineFault(NamedTuple):
    """A cause of failures that a repair of the machine removes.

    One that `is_selective` may spare algorithms that need less of the machine.
    """

    pattern: str
    remedy: str
    is_selective: bool = True


GPU_SOFTWARE_PATTERN = (
    r"device is 'cuda', but|CuPy cannot compile|PyTorch is built for|HIP runtimes"
)
MPI_SOFTWARE_PATTERN = (
    r"Python imports mpi4py |no MPI library can be loaded"
    r"|does not provide MPI_THREAD_MULTIPLE"
)

FAULTS = (
    MachineFault(
        MPI_SOFTWARE_PATTERN,
        "repair the MPI installation (see dsgd-bench doctor)",
        is_selective=False,
    ),
    MachineFault(
        "in the test of GPU-aware MPI",
        "repair the MPI library's GPU support, or leave gpu.transport at 'auto'",
        is_selective=False,
    ),
    MachineFault(
        WRONG_DATA,
        "export UCX_MEM_EVENTS=n, or use another MPI library",
        is_selective=False,
    ),
    MachineFault(
        r"of shared memory, but|space for /dev/shm|allocate shared memory|Bus error",
        "enlarge /dev/shm, or use fewer ranks per node",
    ),
    MachineFault(r"Too many open files", "raise the limit on open files (ulimit -n)"),
    MachineFault(r"max locked memory", "raise the limit on locked memory (ulimit -l)"),
    MachineFault(r"File too large", "raise the limit on the size of files (ulimit -f)"),
    MachineFault(r"can't start new thread", "raise the limit on processes (ulimit -u)"),
    MachineFault(
        r"uncorrectable (ECC|NVLink)", "have the GPU repaired, or exclude the host"
    ),
    MachineFault(
        r"free some space|Disk quota exceeded|Read-only file system|Stale file handle",
        "make sure that the results folder is writable and has free space",
        is_selective=False,
    ),
    MachineFault(r"No space left on device", "free space on the full file system"),
    MachineFault(
        GPU_SOFTWARE_PATTERN,
        "repair that host's GPU software (see dsgd-bench doctor), or exclude the host",
        is_selective=False,
    ),
    MachineFault(
        MEMORY_PATTERN,
        "give the job more memory, or use fewer ranks per node",
    ),
    MachineFault(
        r"No route to host|(Network|Host) is (down|unreachable)|Connection timed out"
        r"|retry count(er)? exceeded|Endpoint timeout",
        "have the network link repaired, or exclude the host",
    ),
    MachineFault(  # MPI libraries use the same words without a number for any failure
        r"\[Errno \d+\].*(Input/output error|transport endpoint)",
        "have the file system repaired, or exclude the host",
    ),
)
"""The first fault whose pattern occurs in a reason applies."""


def find_fault(reason: str) -> MachineFault | None:
    """Return the fault of the machine that a failure reason shows, if any."""
    found = (x for x in FAULTS if re.search(x.pattern, reason, re.IGNORECASE))
    return next(found, None)


def lacked_memory(reason: str) -> bool:
    """Return whether a failure reason shows that the memory did not suffice."""
    return bool(re.search(MEMORY_PATTERN, reason, re.IGNORECASE))


def with_host(reason: str) -> str:
    """Return a reason with the name of this host, if the machine is at fault."""
    if WRONG_DATA in reason:  # it names the affected hosts, which may be others
        return reason
    if re.match(r"on \S+, ", reason):  # another rank has named its host
        return reason
    return f"on {platform.node()}, {reason}" if find_fault(reason) else reason


def is_installation_fault(reason: str) -> bool:
    """Return whether a failure reason shows that MPI or CuPy is unusable."""
    return bool(re.search(f"{MPI_SOFTWARE_PATTERN}|CuPy cannot be imported", reason))

"""Faults of the machine among the reasons of failed trials, and their remedies.

A reason is stored as text, which often comes from a library or a launcher.
`read_failure` converts that text to values, and no other module interprets it.
"""

import platform
import re
from typing import NamedTuple

from dsgd_bench import errors

OUT_OF_MEMORY = "out of memory"
WRONG_DATA = "MPI delivered wrong data"
LAUNCHER_MISMATCH = "the launcher does not match the MPI"

MEMORY_PATTERN = (
    rf"{OUT_OF_MEMORY}|oom.kill|MemoryError|Cannot allocate memory|page-lock "
)


class MachineFault(NamedTuple):
    """A cause of failures that a repair of the machine removes.

    One that `is_selective` may spare algorithms that need less of the machine.
    `pattern` matches anywhere in a reason. `own_pattern` matches the messages of this
    package, and so does not apply to a quoted exception of the user's code.
    """

    pattern: str = ""
    remedy: str = ""
    is_selective: bool = True
    own_pattern: str = ""


class Failure(NamedTuple):
    """The facts in the reason of a failed trial.

    An installation fault makes MPI or CuPy unusable. If the ranks `cannot_start`, those
    of other hosts or sizes may. `shared_bytes` is 0 unless shared memory was too small.
    """

    fault: MachineFault | None
    lacked_memory: bool
    is_installation_fault: bool
    has_wrong_data: bool
    cannot_start: bool
    shared_bytes: int


_QUOTED_EXCEPTION = re.compile(r"\b(?:raised |fail(?:s|ed) with |fails .*?\()([\w.]+):")


GPU_SOFTWARE_PATTERN = (
    r"device is 'cuda', but|CuPy cannot compile|PyTorch is built for|HIP runtimes"
)
MPI_SOFTWARE_PATTERN = (
    r"Python imports mpi4py |no MPI library can be loaded"
    r"|does not provide MPI_THREAD_MULTIPLE"
)

FAULTS = (
    MachineFault(
        own_pattern=MPI_SOFTWARE_PATTERN,
        remedy="repair the MPI installation (see dsgd-bench doctor)",
        is_selective=False,
    ),
    MachineFault(
        own_pattern="in the test of GPU-aware MPI",
        remedy="repair the MPI library's GPU support, or leave gpu.transport at 'auto'",
        is_selective=False,
    ),
    MachineFault(
        own_pattern=WRONG_DATA,
        remedy="export UCX_MEM_EVENTS=n, or use another MPI library",
        is_selective=False,
    ),
    MachineFault(
        r"space for /dev/shm|allocate shared memory|Bus error",
        "enlarge /dev/shm, or use fewer ranks per node",
        own_pattern="of shared memory, but",
    ),
    MachineFault(r"Too many open files", "raise the limit on open files (ulimit -n)"),
    MachineFault(r"max locked memory", "raise the limit on locked memory (ulimit -l)"),
    MachineFault(r"File too large", "raise the limit on the size of files (ulimit -f)"),
    MachineFault(r"can't start new thread", "raise the limit on processes (ulimit -u)"),
    MachineFault(
        r"uncorrectable (ECC|NVLink)", "have the GPU repaired, or exclude the host"
    ),
    MachineFault(
        r"Disk quota exceeded|Read-only file system|Stale file handle",
        "make sure that the results folder is writable and has free space",
        is_selective=False,
        own_pattern="free some space",
    ),
    MachineFault(r"No space left on device", "free space on the full file system"),
    MachineFault(
        own_pattern=GPU_SOFTWARE_PATTERN,
        remedy="repair that host's GPU software (see dsgd-bench doctor), or exclude "
        "the host",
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


def read_failure(reason: str) -> Failure:
    """Return the facts that a failure reason shows."""
    quoted = _QUOTED_EXCEPTION.finditer(reason)
    starts = [match.start(1) for match in quoted if not hasattr(errors, match[1])]
    own = reason[: starts[0]] if starts else reason

    def occurs(pattern: str, text: str = own) -> bool:
        return bool(pattern and re.search(pattern, text, re.IGNORECASE))

    faults = (x for x in FAULTS if occurs(x.own_pattern) or occurs(x.pattern, reason))
    needed = re.search(r"need about (\d{1,12}) MiB of shared memory", own)
    return Failure(
        fault=next(faults, None),
        lacked_memory=occurs(MEMORY_PATTERN, reason),
        is_installation_fault=occurs(f"{MPI_SOFTWARE_PATTERN}|CuPy cannot be imported"),
        has_wrong_data=occurs(WRONG_DATA),
        cannot_start=occurs(f"{GPU_SOFTWARE_PATTERN}|{LAUNCHER_MISMATCH}"),
        shared_bytes=int(needed[1]) * 2**20 if needed else 0,
    )


def with_host(reason: str) -> str:
    """Return a reason with the name of this host, if the machine is at fault."""
    failure = read_failure(reason)
    if failure.has_wrong_data:  # it names the affected hosts, which may be others
        return reason
    if re.match(r"on \S+, ", reason):  # another rank has named its host
        return reason
    return f"on {platform.node()}, {reason}" if failure.fault else reason

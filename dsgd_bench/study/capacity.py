"""Checks that this machine has enough cores and shared memory for the ranks."""

from collections.abc import Iterable
from pathlib import Path

from dsgd_bench.host import provenance, shared_memory
from dsgd_bench.host.shared_memory import MIB, SHM
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.ranks import launch

SHARED_BYTES_PER_RANK = 8 * MIB
"""Shared memory per rank that the MPICH 5 wheel needs in addition to RMA windows.

1 MiB is in a file of MPICH itself and the rest in UCX files. Measured with file systems
of 1 to 44 MiB: with less than a third of this amount MPICH dies of a bus error, and
with slightly too little of a segmentation fault. Open MPI 5 needs less, and keeps
running if it is not available.
"""

FULL_SHM_SIGNALS = {7: "SIGBUS", 11: "SIGSEGV", 15: "SIGTERM"}
"""Signals that kill ranks when ``/dev/shm`` is full.

Ranks that access the unbacked memory get SIGBUS or SIGSEGV. The launcher then sends
SIGTERM to the other ranks, and may report that signal instead.
"""

FULL_SHM_MESSAGES = (
    "not enough space for /dev/shm",
    "Bus error",
    "No space left on device",
)
"""Messages that MPI libraries print when ``/dev/shm`` is full."""


def oversubscription_warning(ranks: int, machine: Machine) -> str:
    """Return a warning if the ranks would oversubscribe the cores, else "".

    CPU quotas of cgroups are taken into account. See `launch.oversubscribes_cores` for
    the cases that cannot be detected.
    """
    if not launch.oversubscribes_cores(ranks, machine):
        return ""
    cores = provenance.usable_cores()
    quota = (
        f" (cgroup CPU quota: {cores:g})" if cores < provenance.physical_cores() else ""
    )
    return (
        f"{ranks} ranks on {cores:g} cores{quota}: the cores are oversubscribed; use "
        "at most one rank per core for reliable timings"
    )


def shared_memory_needed(ranks: int, model_bytes: int = 0) -> int:
    """Estimate the bytes of ``/dev/shm`` that `ranks` ranks on one host need.

    Each rank needs the MPI library's own segments and one model-sized RMA window.
    """
    return ranks * (SHARED_BYTES_PER_RANK + model_bytes)


def shared_memory_warning(ranks: int, model_bytes: int = 0, folder: Path = SHM) -> str:
    """Return a warning if ``/dev/shm`` is too small for the ranks, else ""."""
    needed = shared_memory_needed(ranks, model_bytes)
    free = shared_memory.free_bytes(folder)
    if free is None or free >= needed:
        return ""
    shortage = shared_memory.shortage_message(needed, free, folder)
    return f"{ranks} ranks on one host {shortage}"


def indicates_full_shared_memory(status: int, output: Iterable[str]) -> bool:
    """Return whether a failure has the symptoms of exhausted shared memory.

    Parameters
    ----------
    status : int
        Exit status of the launcher. Depending on the launcher, a rank killed by signal
        N is reported as -N, 128 + N or N.
    output : iterable of str
        Output lines of the ranks and the launcher.
    """
    signal = -status if status < 0 else status % 128
    text = "\n".join(output)
    return signal in FULL_SHM_SIGNALS or any(
        message in text for message in FULL_SHM_MESSAGES
    )

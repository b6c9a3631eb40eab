"""Cross-memory attach (CMA): detection, and the fallback where it is forbidden.

MPI libraries copy large intra-node messages with ``process_vm_readv``. The seccomp
profile of a container may forbid that system call, and MPICH then aborts at the first
large message.
"""

import ctypes
import os
from collections.abc import Iterable, MutableMapping

DISABLING_VARIABLES = {
    "MPIR_CVAR_CH4_CMA_ENABLE": "0",
    "OMPI_MCA_smsc": "^cma",  # Open MPI 5
    "OMPI_MCA_btl_vader_single_copy_mechanism": "none",  # Open MPI 4
}
"""Settings with which MPI libraries copy through shared memory instead."""

SYSTEM_CALLS = ("process_vm_readv", "process_vm_writev")


def is_forbidden() -> bool:
    """Return whether a CMA system call fails even on this process's own memory.

    A restriction that applies only between processes, such as separate user
    namespaces, is not detected here; `explain_failure` covers it.
    """
    libc = ctypes.CDLL(None)
    source, target = ctypes.c_char(b"x"), ctypes.c_char()
    local, remote = (
        (ctypes.c_size_t * 2)(ctypes.addressof(byte), 1)  # struct iovec
        for byte in (target, source)
    )
    iovec_count, flags = ctypes.c_ulong(1), ctypes.c_ulong(0)
    return any(
        getattr(libc, name)(os.getpid(), local, iovec_count, remote, iovec_count, flags)
        != 1
        for name in SYSTEM_CALLS
        if hasattr(libc, name)
    )


def disable_if_forbidden(variables: MutableMapping[str, str]) -> None:
    """Turn CMA off in `variables` if it is forbidden; call before ``MPI_Init``.

    Variables that the user has set are kept.
    """
    if is_forbidden():
        for name, value in DISABLING_VARIABLES.items():
            variables.setdefault(name, value)


def explain_failure(output: Iterable[str]) -> str:
    """Return cause and fix if a failed job's `output` shows a CMA error, else ""."""
    symptoms = (*SYSTEM_CALLS, "Read -1, expected")  # the latter is Open MPI's
    if not any(symptom in line for line in output for symptom in symptoms):
        return ""
    return (
        "the MPI library may not access the memory of other ranks (process_vm_readv), "
        "as in many containers: grant the container CAP_SYS_PTRACE, or set "
        'MPIR_CVAR_CH4_CMA_ENABLE = "0" (MPICH) or OMPI_MCA_smsc = "^cma" (Open MPI) '
        "under [env] in the machine file"
    )

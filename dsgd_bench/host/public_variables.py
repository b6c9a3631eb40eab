"""Allow-list of the environment variables that reports, bundles and archives show."""

import hashlib
import re
from collections.abc import Mapping

from dsgd_bench.host import provenance
from dsgd_bench.host.provenance import SECRET_NAME
from dsgd_bench.io.redaction import WITHHELD
from dsgd_bench.spec.machine import UNSET

TUNING_PREFIXES = (
    "OMP_", "MKL_", "OPENBLAS_", "OMPI_MCA_", "MPIR_CVAR_", "MPICH_", "I_MPI_",
    "MPI4PY_", "UCX_", "FI_", "CUDA_", "CUPY_", "NCCL_", "HDF5_", "HIP_", "HSA_",
    "RCCL_", "DSGD_BENCH_ALLREDUCE",
)  # fmt: skip
"""Environment variables that are published if they hold a number, size or switch."""

TUNING_VARIABLES = frozenset({
    "MPIR_CVAR_CH4_NETMOD", "UCX_MEM_EVENTS", "FI_MR_CACHE_MONITOR",
    "OMP_PLACES", "OMP_PROC_BIND", "OMP_WAIT_POLICY", "OMPI_MCA_btl", "OMPI_MCA_coll",
    "OMPI_MCA_mtl", "OMPI_MCA_osc", "OMPI_MCA_pml", "OMPI_MCA_btl_tcp_if_include",
    "OMPI_MCA_btl_vader_single_copy_mechanism", "OMPI_MCA_smsc", "I_MPI_FABRICS",
    "I_MPI_OFI_PROVIDER", "I_MPI_PIN_DOMAIN", "UCX_TLS", "UCX_NET_DEVICES",
    "FI_PROVIDER", "FI_TCP_IFACE", "CUDA_VISIBLE_DEVICES", "NCCL_ALGO", "NCCL_PROTO",
    "NCCL_IB_HCA", "NCCL_SOCKET_IFNAME", "ROCR_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES",
    "DSGD_BENCH_ALLREDUCE",
})  # fmt: skip
"""Environment variables that are published if they hold a short list of words."""

COMMUNICATION_PREFIXES = (
    "OMPI_MCA_", "MPIR_CVAR_", "MPICH_", "I_MPI_", "MPI4PY_RC_", "UCX_", "FI_", "NCCL_",
    "RCCL_", "DSGD_BENCH_ALLREDUCE",
)  # fmt: skip
"""Prefixes of the environment variables that tune the communication libraries."""

JOB_VARIABLE = re.compile(
    r"OMPI_MCA_(orte|ess|plm|pmix|ras|initial_wdir|num_procs|cpu_type|shmem_RUNTIME).*"
    r"|I_MPI_(HYDRA_|INFO_|JOB_|MPIRUN|PMI|PIN_(INFO|MAP|UNIT)).*"
    r"|.*_(HOSTNAME|COMM_ID|UUID|JOB_?ID|DIR|PATH|ROOT|HOME)"
)
"""Variables with such a prefix that describe a job or an installation instead."""

_SCALAR = re.compile(
    r"(?i)-?\d{1,10}(\.\d{1,6})?([kmg]b?)?|true|false|yes|no|on|off|y|n"
)
_WORD_LIST = re.compile(r"[\w.,:;^=+-]{1,80}")
_WITHHELD_HASH = re.compile(r"withheld-[0-9a-f]{8}")


def select_tuning_variables(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that are tuning settings."""
    return {name: x for name, x in variables.items() if is_tuning_variable(name, x)}


def select_communication_variables(variables: Mapping[str, object]) -> dict[str, str]:
    """Return the variables that tune MPI or NCCL, whether or not they are public."""
    return {
        name: str(value)
        for name, value in variables.items()
        if name.startswith(COMMUNICATION_PREFIXES) and not JOB_VARIABLE.fullmatch(name)
    }


def is_tuning_variable(name: str, value: object) -> bool:
    """Return whether a variable may be published with this value."""
    if not isinstance(value, str) or SECRET_NAME.search(name):
        return False
    if name in TUNING_VARIABLES:
        return _WORD_LIST.fullmatch(value) is not None
    return name.startswith(TUNING_PREFIXES) and _SCALAR.fullmatch(value) is not None


def publish_variable(name: str, value: str) -> str:
    """Return a variable's value if it is a tuning setting, or else `WITHHELD`."""
    is_public = value == provenance.UNSET or is_tuning_variable(name, value)
    return value if is_public else WITHHELD


def publish_swept_variable(name: str, value: str) -> str:
    """Return a swept value if it is a list of words for a library, or else its hash.

    The hash keeps the conditions of a sweep distinct.
    """
    is_tuning = name.startswith(TUNING_PREFIXES) and not SECRET_NAME.search(name)
    is_public = is_tuning and _WORD_LIST.fullmatch(value)
    if is_public or value in ("", UNSET) or _WITHHELD_HASH.fullmatch(value):
        return value
    return f"withheld-{hashlib.sha256(value.encode()).hexdigest()[:8]}"

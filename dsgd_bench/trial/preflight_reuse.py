"""Reuse of an earlier trial's preflight result.

Testing asynchronous RMA progress takes half a second, which is as long as all other
overhead of a short trial.
"""

from pathlib import Path
from typing import Any

import msgspec
from msgspec import structs

from dsgd_bench.errors import TraceError
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.preflight import PreflightResult
from dsgd_bench.io.escape import valid_utf8
from dsgd_bench.trace import reader

MATCHING_KEYS = (
    "mpi_library",
    "thread_level",
    "placement",
    "gpu",
    "transport",
    "gpu_transport",
)
"""Provenance keys that must match; `placement` has the host and cores of every rank.

The machine file is not compared, since it is the same for all trials of one run.
"""


def reuse_preflight(
    fabric: Fabric, earlier_trace: Path | None, provenance: dict[str, Any]
) -> PreflightResult | None:
    """Return the preflight result of an earlier trial of the same run; collective.

    The progress thread is started if the earlier trial used it.

    Parameters
    ----------
    fabric : Fabric
        This rank's fabric.
    earlier_trace : Path or None
        Trace of an earlier trial with the same number of ranks, if any. Only rank 0's
        value is used.
    provenance : dict
        Provenance of the current trial. Only rank 0's value is used.

    Returns
    -------
    PreflightResult or None
        Equal on every rank; None if hosts, cores, library or transport differ.
    """
    if fabric.kind == "virtual":
        return None
    local = (
        _read_if_matching(earlier_trace, provenance)
        if fabric.rank == 0 and earlier_trace
        else None
    )
    verdict: PreflightResult | None = fabric.gather(local)[0]
    if verdict is not None and verdict.thread:
        fabric.start_progress()
    return verdict


def _read_if_matching(
    earlier_trace: Path, provenance: dict[str, Any]
) -> PreflightResult | None:
    try:
        stored, progress = reader.read_provenance(earlier_trace)
        verdict = msgspec.convert(progress, PreflightResult)
    except (TraceError, msgspec.ValidationError):
        return None  # the preflight is then run again
    current = valid_utf8(provenance)
    if any(stored.get(name) != current.get(name) for name in MATCHING_KEYS):
        return None
    return structs.replace(verdict, trial=verdict.trial or earlier_trace.parent.name)

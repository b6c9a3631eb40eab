"""Reuse of an earlier trial's preflight result.

Testing asynchronous RMA progress takes half a second, which is as long as all other
overhead of a short trial.
"""

from pathlib import Path
from typing import Any

import msgspec
from msgspec import structs

from dsgd_bench import trace
from dsgd_bench.errors import TraceError
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.preflight import PreflightResult
from dsgd_bench.io.escape import utf8

SAME = ("mpi_library", "thread_level", "placement", "gpu", "transport", "gpu_transport")
"""Provenance keys that must match; `placement` has the host and cores of every rank.

The machine file is not compared, since it is the same for all trials of one run.
"""


def known(
    fabric: Fabric, earlier: Path | None, here: dict[str, Any]
) -> PreflightResult | None:
    """Return the preflight result of an earlier trial of the same run; collective.

    The progress thread is started if the earlier trial used it.

    Parameters
    ----------
    fabric : Fabric
        This rank's fabric.
    earlier : Path or None
        Trace of an earlier trial with the same number of ranks, if any. Only rank 0's
        value is used.
    here : dict
        Provenance of the current trial. Only rank 0's value is used.

    Returns
    -------
    PreflightResult or None
        Equal on every rank; None if hosts, cores, library or transport differ.
    """
    if fabric.kind == "virtual":
        return None
    read = _read(earlier, here) if fabric.rank == 0 and earlier else None
    found: PreflightResult | None = fabric.gather(read)[0]
    if found is not None and found.thread:
        fabric.start_progress()
    return found


def _read(earlier: Path, here: dict[str, Any]) -> PreflightResult | None:
    try:
        before, progress = trace.origin_of(earlier)
        verdict = msgspec.convert(progress, PreflightResult)
    except (TraceError, msgspec.ValidationError):
        return None  # the preflight is then run again
    now = utf8(here)
    if any(before.get(name) != now.get(name) for name in SAME):
        return None
    return structs.replace(verdict, trial=verdict.trial or earlier.parent.name)

"""The measurement revision, by which a run shows which repairs its code had.

It is not part of a trial's id. It is stored in the provenance, which archives and
bundles keep. A release that adds to `analysis.corrections` increases it.
"""

from collections.abc import Mapping
from typing import Any

KEY, CURRENT = "measurement_revision", 7

RECORDS_WORKLOADS = 5
"""The first revision whose trials have a `workload_record`."""

EMULATION_KEY, EMULATION_RULE = "emulation_rule", 2
"""The key under which release 0.9.0 stored its revision, on MPI only."""


def describe(fabric: str) -> dict[str, int]:
    """Return the provenance entries of a new run on the given kind of fabric."""
    if fabric == "mpi":
        return {KEY: CURRENT, EMULATION_KEY: EMULATION_RULE}
    return {KEY: CURRENT}


def read(provenance: Mapping[str, Any]) -> int:
    """Return the revision of a stored run; 1 if it has recorded none."""
    stored = provenance.get(KEY, provenance.get(EMULATION_KEY, 1))
    try:
        return int(str(stored))  # an archive stores the provenance as text
    except ValueError:
        return 1

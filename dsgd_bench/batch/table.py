"""Registry of batch systems, keyed by the name of their table in machine files."""

from collections.abc import Mapping
from pathlib import Path

from dsgd_bench.batch.base import BatchSystem
from dsgd_bench.batch.local.system import LocalQueue
from dsgd_bench.batch.records import Record
from dsgd_bench.batch.slurm.system import Slurm

SYSTEMS: dict[str, BatchSystem] = {"slurm": Slurm(), "local": LocalQueue()}


def states(found: Mapping[Path, Record]) -> dict[Path, str]:
    """Query the state of each job from its batch system.

    Raises
    ------
    LaunchError
        If one of the batch systems is unavailable or does not respond.
    """
    told: dict[Path, str] = {}
    for name, system in SYSTEMS.items():
        own = {path: record for path, record in found.items() if record.system == name}
        told |= system.states(own) if own else {}
    return told

"""Registry of batch systems, keyed by the name of their table in machine files."""

from collections.abc import Mapping
from pathlib import Path

from dsgd_bench.batch.base import BatchSystem
from dsgd_bench.batch.local.system import LocalQueue
from dsgd_bench.batch.records import JobRecord
from dsgd_bench.batch.slurm.system import Slurm

SYSTEMS: dict[str, BatchSystem] = {"slurm": Slurm(), "local": LocalQueue()}


def query_states(job_records: Mapping[Path, JobRecord]) -> dict[Path, str]:
    """Query the state of each job from its batch system.

    Raises
    ------
    LaunchError
        If one of the batch systems is unavailable or does not respond.
    """
    job_states: dict[Path, str] = {}
    for name, system in SYSTEMS.items():
        system_records = {
            path: record
            for path, record in job_records.items()
            if record.system == name
        }
        job_states |= system.states(system_records) if system_records else {}
    return job_states

"""Detection of the enclosing batch job from environment variables.

Every rank of every trial imports this module, so it must avoid slow imports.
"""

import os
from collections.abc import Mapping

from dsgd_bench.batch import JobVariables, local, slurm

SYSTEMS = (local.VARIABLES, slurm.VARIABLES)
"""The job variables of each batch system, innermost first in case jobs are nested."""

NO_JOB = JobVariables()

STOP = "DSGD_BENCH_STOP"
"""Variable with the path of a file whose existence asks the ranks to stop."""


def names(kind: str) -> tuple[str, ...]:
    """Return each batch system's variable name for one field, such as ``nodes``."""
    return tuple(filter(None, (getattr(system, kind) for system in SYSTEMS)))


def job(variables: Mapping[str, str] | None = None) -> JobVariables:
    """Return the variable names of the enclosing job; all are empty outside a job.

    Parameters
    ----------
    variables : mapping, optional
        The environment to inspect; by default `os.environ`.
    """
    found = os.environ if variables is None else variables
    for system in SYSTEMS:
        told = (system.job, system.restarts, system.end, system.nodes, system.hosts)
        if any(found.get(name) for name in told):
            return system
    return NO_JOB

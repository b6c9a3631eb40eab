"""Detection of the enclosing batch job from environment variables.

Every rank of every trial imports this module, so it must avoid slow imports.
"""

import os
from collections.abc import Mapping

from dsgd_bench.batch import JobVariables, local, slurm

JOB_VARIABLES = (local.VARIABLES, slurm.VARIABLES)
"""The job variables of each batch system, innermost first in case jobs are nested."""

NO_JOB = JobVariables()

STOP_VARIABLE = "DSGD_BENCH_STOP"
"""Variable with the path of a file whose existence asks the ranks to stop."""


def variable_names(field: str) -> tuple[str, ...]:
    """Return each batch system's variable name for one field, such as ``nodes``."""
    return tuple(filter(None, (getattr(system, field) for system in JOB_VARIABLES)))


def job_variables(variables: Mapping[str, str] | None = None) -> JobVariables:
    """Return the variable names of the enclosing job; all are empty outside a job."""
    environment = os.environ if variables is None else variables
    for system in JOB_VARIABLES:
        names = (system.job, system.restarts, system.end, system.nodes, system.hosts)
        if any(environment.get(name) for name in names):
            return system
    return NO_JOB

"""Batch system support: job scripts, submission, job states and job environment.

A batch system has a record of its machine keys in `spec.batch`, a `BatchSystem` in
`registry` that writes, submits and queries jobs, and `JobVariables` in `job_env` that
name its environment variables. Ranks read the latter, so this package is a low layer.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True)
class JobVariables:
    """Names of the environment variables that a batch system sets in its jobs.

    A name is empty if the batch system has no such variable.

    Attributes
    ----------
    job : str
        Variable with the job id.
    restarts : str
        Variable with the number of times that the job has been restarted.
    end : str
        Variable with the job's end time, as a Unix time.
    nodes, hosts : str
        Variables with the number of nodes and the list of their host names.
    tasks, rank : str
        Variables with the number of ranks that the batch system's own launcher started,
        and the rank of this process.
    tasks_per_node, cpus_per_node : str
        Variables with the tasks and the CPUs on each node, in Slurm's form "2(x3),1".
    requested_tasks : tuple of str
        Variables of which one is set if the job asked for a number of tasks.
    prefix : str
        Common prefix of all variables of the batch system.
    launchers : mapping of str to str
        MPI family -> recommended launcher inside a job; empty if jobs are confined to
        the local machine.
    cpus : str
        Variable with the job's number of CPUs on this host; unset on a login node.
    """

    job: str = ""
    restarts: str = ""
    end: str = ""
    nodes: str = ""
    hosts: str = ""
    tasks: str = ""
    rank: str = ""
    tasks_per_node: str = ""
    cpus_per_node: str = ""
    requested_tasks: tuple[str, ...] = ()
    prefix: str = ""
    launchers: Mapping[str, str] = field(default_factory=dict)
    cpus: str = ""

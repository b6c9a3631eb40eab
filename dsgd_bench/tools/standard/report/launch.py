"""The commands that start a job on the hosts of a plan.

To reorder hosts, ``srun --distribution=arbitrary`` runs without ``--nodes``, in a job
on exactly those nodes. It must start the program directly, because torchrun sorts the
hosts. Before Slurm 24.05, ``--mpi=pmi2`` then tells MPICH that every rank has a node of
its own, so the ranks of a host share no memory.
"""

import re
import shlex
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.io.escape import printable
from dsgd_bench.io.hostlist import format_hostlist
from dsgd_bench.tools.standard.advice.deployment import Remedy
from dsgd_bench.tools.standard.advice.plan import Change, Plan


def read_node_names(runs: Iterable[RunMetrics]) -> dict[str, str]:
    """Return Slurm's name of each host for which a run has recorded one."""
    names: dict[str, str] = {}
    for run in runs:
        hosts, nodes = run.provenance.get("hosts"), run.provenance.get("slurm_nodes")
        if not (isinstance(hosts, list) and isinstance(nodes, list) and all(nodes)):
            continue
        recorded = dict(zip(map(str, hosts), map(str, nodes), strict=False))
        # A launcher other than srun may copy the first node's name to all ranks.
        if len(set(recorded.values())) == len(recorded):
            names |= recorded
    return names


def format_commands(
    plan: Plan, hosts: Sequence[str], node_names: Mapping[str, str]
) -> list[str]:
    """Return the beginnings of a plan's commands, given the host of each rank."""
    if Change.HOSTS not in plan.changes:
        return []
    deployment, ranks = plan.entry.deployment, Counter(hosts)

    def name_nodes(some: Iterable[str]) -> list[str]:
        return [node_names.get(host) or _remove_domain(host) for host in some]

    if order := deployment.host_order:
        nodes = _quote(format_hostlist(sorted(name_nodes(order))))
        # Slurm sorts a node list, unless it places each task as listed.
        tasks = name_nodes(host for host in order for _ in range(ranks[host]))
        slots = [f"{host}:{ranks[host]}" for host in order]
        placement = f"--distribution=arbitrary --nodelist={_quote(','.join(tasks))}"
        return [
            f"sbatch --nodelist={nodes} --nodes={len(order)} ...",
            "# In that job, without --nodes or torchrun, which sorts the hosts:",
            f"srun --ntasks={len(tasks)} {placement} ...",
            "# Before Slurm 24.05, ranks then share no memory under --mpi=pmi2.",
            "# Or without Slurm, under which mpiexec may sort the hosts:",
            f"mpiexec --host {_quote(','.join(slots))} ...",
        ]
    if not (excluded := deployment.excluded_hosts):
        return []
    command = (
        f"sbatch --exclude={_quote(format_hostlist(sorted(name_nodes(excluded))))}"
    )
    if deployment.remedy is Remedy.REPLACE:
        return [f"{command} ..."]
    count = deployment.size.nodes if deployment.size else len(ranks) - len(excluded)
    return [f"{command} --nodes={count} ...  # lower any --ntasks too"]


def _remove_domain(host: str) -> str:
    """Return the name that Slurm gives a host by default."""
    is_address = re.fullmatch(r"[\d.]+", host)
    return host if is_address else host.partition(".")[0]


def _quote(hosts: str) -> str:
    return shlex.quote(printable(hosts))

"""The warnings about trials that ran in jobs on unlike hardware."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from dsgd_bench.analysis.comparison import ConfigSummary, split_by_condition
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.analysis.unlike_jobs import (
    GRADIENT,
    MESSAGE,
    SlowerJob,
    find_slower_jobs,
    find_uncompared_hosts,
)
from dsgd_bench.io.escape import printable
from dsgd_bench.io.hostlist import name_hosts, sort_hosts
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.report.tables.numbers import format_number

MAX_LISTED_TRIALS = 60
"""Number of trials above which only a new results folder is advised."""

WORKLOAD_PREFIXES = "problem.", "compute.", "links"
"""Prefixes of the settings that may change a gradient's time or a link's rate."""


def describe_unlike_jobs(
    configs: Sequence[ConfigSummary], traces: Mapping[str, Path]
) -> Iterator[str]:
    """Yield the slower hosts, and how to repeat their trials; `traces` is by id."""
    comparisons = _list_comparisons(configs)
    slower = [job for runs in comparisons for job in find_slower_jobs(runs)]
    if not slower:
        return
    ids = {run.trial.id for job in slower for run in job.runs}
    remedy = "Run the whole study in one job, with another --results folder."
    if len(ids) <= MAX_LISTED_TRIALS:
        folders = sorted(traces[x].parent.name if x in traces else x for x in ids)
        remedy += (
            " To repeat only the slower trials, move their folders out of the results,"
            " and run the same command on the faster hosts (sbatch --nodelist or"
            f" --constraint). Their folders: {printable(' '.join(folders))}"
        )
    yield (
        f"{pluralize(len(ids), 'trial')} ran on slower hardware than the others:"
        f" {describe_slower_hosts(slower)}. {remedy}"
    )


def check_uncompared_jobs(configs: Sequence[ConfigSummary]) -> Iterator[str]:
    """Warn if jobs differ in both hosts and batch size, which can hide slower hosts."""
    hosts: set[str] = set()
    for rivals in split_by_condition(configs).values():
        runs = [run for config in rivals for run in config.group.runs]
        if (uncompared := find_uncompared_hosts(runs)) and not find_slower_jobs(runs):
            hosts |= uncompared
    if hosts:
        yield (
            "The ranking may be due to the hardware: the speed of"
            f" {printable(name_hosts(sort_hosts(hosts)))} cannot be compared with that"
            " of the other jobs' hosts, which ran other batch sizes. Run the whole"
            " study in one job, with another --results folder."
        )


def describe_slower_hosts(slower: Sequence[SlowerJob]) -> str:
    """Return "old[1-2] took 3.00 times as long per gradient as new[1-2]"."""
    clauses = []
    for operation in GRADIENT, MESSAGE:
        if not (jobs := [job for job in slower if job.operation == operation]):
            continue
        # A resumed trial records only its last hosts.
        whole = [job for job in jobs if not job.runs[0].interruptions]
        hosts = {host for job in whole or jobs for host in job.hosts}
        subject = name_hosts(sort_hosts(hosts))
        if not whole:
            subject += ", or the earlier hosts of a resumed trial,"
        worst = max(jobs, key=lambda job: job.factor)
        faster = name_hosts(sort_hosts(worst.faster_hosts))
        if not hosts.isdisjoint(worst.faster_hosts):
            faster += " in another job"
        clauses.append(
            f"{subject} took up to {format_number(worst.factor)} times as long per"
            f" {operation} as {faster}"
        )
    return printable(", and ".join(clauses))


def _list_comparisons(configs: Sequence[ConfigSummary]) -> list[list[RunMetrics]]:
    """Return the runs of each condition, and of each workload under all conditions."""
    by_workload = defaultdict(list)
    for config in configs:
        settings = config.group.first.trial.factors.items()
        workload = frozenset(x for x in settings if x[0].startswith(WORKLOAD_PREFIXES))
        by_workload[workload].append(config)
    groups = [*split_by_condition(configs).values(), *by_workload.values()]
    return [[run for config in group for run in config.group.runs] for group in groups]

"""The names under which readers see the benchmark's rows and remedies."""

from collections.abc import Collection

from dsgd_bench.algorithms import BASELINE
from dsgd_bench.analysis.job_size import JobSize
from dsgd_bench.config.standard.benchmark_forms import ROW_NAMES
from dsgd_bench.io.hostlist import format_hostlist
from dsgd_bench.io.phrases import inflect, join_first, join_names
from dsgd_bench.tools.standard.advice.deployment import Deployment, Remedy, Scope
from dsgd_bench.tools.standard.advice.grid import GridEntry
from dsgd_bench.tools.standard.advice.plan import Change, Plan

MAX_LIST_CHARACTERS, MAX_NAMED_RANKS = 40, 4
"""Lengths above which a sentence counts hosts or ranks; the options list them all."""


def name_row(row: str) -> str:
    """Return a row as its paper spells it; an added algorithm keeps its name."""
    return ROW_NAMES.get(row, row)


def name_subject(entry: GridEntry) -> str:
    """Return an entry's row for the beginning of a sentence."""
    name = name_row(entry.row)
    if entry.is_alone:
        return f"A job on {name}"
    return name.capitalize() if entry.row == BASELINE else name


def name_choice(entry: GridEntry, size: JobSize) -> str:
    """Return a row with its remedies: "all-reduce without the slow node"."""
    return f"{name_row(entry.row)} {describe_remedy(entry, size)}".strip()


def name_plan(entry: GridEntry, size: JobSize) -> str:
    """Return a row with its changes: "all-reduce (DDP) with 16-bit messages"."""
    changes, name = Plan(entry).changes, name_row(entry.row)
    if entry.row == BASELINE and Change.FORM not in changes:
        name += " (DDP)"
    return f"{name} {_describe_changes(entry, size, changes)}".strip()


def describe_remedy(entry: GridEntry, size: JobSize) -> str:
    """Return a phrase such as "without node05 and with load balancing", or ``""``."""
    # Only all-reduce has a choice about the sampler.
    remedies = (
        {Change.HOSTS, Change.SAMPLER} if entry.row == BASELINE else {Change.HOSTS}
    )
    return _describe_changes(entry, size, remedies.intersection(Plan(entry).changes))


def _describe_changes(
    entry: GridEntry, size: JobSize, changes: Collection[Change]
) -> str:
    removed, added = [], []
    if Change.HOSTS in changes:
        if entry.deployment.remedy is Remedy.REPLACE:
            hosts = name_or_count_hosts(entry.deployment.excluded_hosts)
            added.append(f"{hosts} replaced")
        else:
            removed = _list_removed(entry.deployment, size)
        if entry.deployment.host_order:
            added.append("reordered hosts")
    if Change.SAMPLER in changes:
        added.append("load balancing")
    if Change.WIDTH in changes:
        added.append("16-bit messages")
    if Change.ACCUMULATION in changes:
        added.append(f"{entry.accumulation} batches per step")
    phrases = []
    if removed:
        phrases.append(f"without {join_names(removed)}")
    if added:
        phrases.append(f"with {join_names(added)}")
    return " and ".join(phrases)


def _list_removed(deployment: Deployment, size: JobSize) -> list[str]:
    removed = []
    if deployment.scope is Scope.WITHOUT_STRAGGLER:
        removed.append(f"the slow {'node' if size.nodes > 1 else 'rank'}")
    if hosts := deployment.excluded_hosts:
        removed.append(name_or_count_hosts(hosts))
    elif ranks := deployment.excluded_ranks:
        listed = join_first([*map(str, ranks)], MAX_NAMED_RANKS, last=" ")
        removed.append(f"the hardware of {inflect('rank', len(ranks))} {listed}")
    return removed


def name_or_count_hosts(hosts: Collection[str]) -> str:
    """Return "node[05-07]", or "30 hosts" if the list would be long."""
    listed = format_hostlist(sorted(hosts))
    is_long = len(listed) > MAX_LIST_CHARACTERS and len(hosts) > 1
    return f"{len(hosts)} hosts" if is_long else listed

"""The names under which readers see the benchmark's rows and remedies."""

from collections.abc import Collection

from dsgd_bench.analysis.standard.advice.deployment import Scope
from dsgd_bench.analysis.standard.advice.grid import GridEntry
from dsgd_bench.analysis.standard.advice.rows import JobSize, is_added
from dsgd_bench.config.standard.benchmark_forms import BALANCED, BASELINE, ROW_NAMES
from dsgd_bench.io.hostlist import format_hostlist
from dsgd_bench.io.phrases import inflect, join_first, join_names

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


def describe_remedy(entry: GridEntry, size: JobSize) -> str:
    """Return a phrase such as "without node05 and with load balancing", or ``""``."""
    deployment, phrases = entry.deployment, []
    if deployment.scope is Scope.WITHOUT_STRAGGLER:
        phrases.append(f"without the slow {'node' if size.nodes > 1 else 'rank'}")
    if hosts := deployment.excluded_hosts:
        phrases.append(f"without {name_or_count_hosts(hosts)}")
    elif ranks := deployment.excluded_ranks:
        listed = join_first([*map(str, ranks)], MAX_NAMED_RANKS, last=" ")
        phrases.append(
            f"without the hardware of {inflect('rank', len(ranks))} {listed}"
        )
    if deployment.host_order:
        phrases.append("with reordered hosts")
    if entry.form.kind == BALANCED and not is_added(entry.form):
        phrases.append("with load balancing")
    return join_names(phrases) if phrases else ""


def name_or_count_hosts(hosts: Collection[str]) -> str:
    """Return "node[05-07]", or "30 hosts" if the list would be long."""
    listed = format_hostlist(sorted(hosts))
    is_long = len(listed) > MAX_LIST_CHARACTERS and len(hosts) > 1
    return f"{len(hosts)} hosts" if is_long else listed

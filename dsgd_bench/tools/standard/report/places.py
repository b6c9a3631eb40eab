"""Names of job sizes, and short descriptions of sets of the answer's situations."""

from collections.abc import Collection, Sequence
from itertools import groupby

from dsgd_bench.analysis.job_size import JobSize
from dsgd_bench.io.phrases import join_names
from dsgd_bench.report.conditions import (
    find_size_unit,
    name_size,
)
from dsgd_bench.tools.standard.advice.grid import ResultGrid
from dsgd_bench.tools.standard.advice.rows import (
    SLOW_RANK,
    UNDISTURBED,
    Situation,
    split_condition,
)

HEAVY_TAIL = "heavy tail"

ONE_SLOW_RANK, RANDOM_DELAYS = "one slow rank", "random delays"
"""The names under which readers see the conditions `SLOW_RANK` and `HEAVY_TAIL`."""

MAX_CHARACTERS = 80
"""Length of a description above which the situations are counted instead."""


def count_units(size: JobSize, sizes: Sequence[JobSize]) -> int:
    """Return the nodes of a size, or its ranks if `find_size_unit` is not nodes."""
    return size.nodes if find_size_unit(sizes) == "node" else size.ranks


def name_condition(condition: str) -> str:
    """Return a condition as an adverbial phrase: "with one slow rank"."""
    if condition == UNDISTURBED:
        return "when undisturbed"
    return f"with {label_condition(condition)}"


def label_condition(condition: str) -> str:
    """Return the short name under which the answer shows a condition."""
    family, _ = split_condition(condition)
    label = {SLOW_RANK: ONE_SLOW_RANK, HEAVY_TAIL: RANDOM_DELAYS}.get(family, family)
    return label + condition.removeprefix(family)


def title_condition(condition: str) -> str:
    """Return a condition as a header that explains it."""
    family, factor = split_condition(condition)
    if family == SLOW_RANK:
        return f"a rank {factor:g} times slower"
    return label_condition(condition)


def title_situation(situation: Situation, sizes: Sequence[JobSize]) -> str:
    """Return the title of a panel: "4 nodes, random delays"."""
    return f"{name_size(situation.size, sizes)}, {label_condition(situation.condition)}"


def locate(some: Collection[Situation], grid: ResultGrid) -> str:
    """Return " with one slow rank on 4 to 64 nodes", or ``""`` for all situations.

    A condition stands for all its sizes, and a size for all its conditions.
    """
    by_sizes: dict[tuple[JobSize, ...], list[str]] = {}
    for condition in grid.conditions:
        if sizes := tuple(x for x in grid.sizes if Situation(condition, x) in some):
            by_sizes.setdefault(sizes, []).append(condition)
    phrases = []
    for sizes, conditions in by_sizes.items():
        when = join_names([*map(name_condition, conditions)], "or")
        where = f"on {_describe_sizes(sizes, grid.sizes)}"
        phrases.append(
            (f" {when}" if conditions != grid.conditions else "")
            + (f" {where}" if list(sizes) != grid.sizes else "")
        )
    text = ", and".join(phrases)
    if len(text) > MAX_CHARACTERS:
        least, most = (pick(each.size for each in some) for pick in (min, max))
        span = [size for size in grid.sizes if least <= size <= most]
        return f" in {len(some)} cases on {_describe_sizes(span, grid.sizes)}"
    return text


def _describe_sizes(some: Sequence[JobSize], sizes: Sequence[JobSize]) -> str:
    """Return "2 and 16 to 64 nodes"."""
    if len(some) == 1 or not (unit := find_size_unit(sizes)):
        return join_names([name_size(size, sizes) for size in some])
    spans: list[str] = []
    for is_chosen, run in groupby(sizes, some.__contains__):
        counts = [str(count_units(size, sizes)) for size in run if is_chosen]
        spans += [f"{counts[0]} to {counts[-1]}"] if len(counts) > 2 else counts
    return f"{join_names(spans)} {unit}s"

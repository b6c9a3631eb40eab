"""A study as a grid of algorithms, sizes and conditions, and the part that is drawn."""

from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import dataclass
from math import inf
from typing import TypeAlias, TypeVar

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.display_names import name_algorithms, without_hashes
from dsgd_bench.analysis.metrics.run_record import TrialInfo
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.report.answer.grid import NO_SLOWDOWN, name_slowdowns
from dsgd_bench.report.answer.table import FAILED, describe_miss
from dsgd_bench.report.export.fields import FieldHeading, Record
from dsgd_bench.report.export.records import identity_fields

MAX_PANELS = 3
"""Number of conditions that a figure shows; its CSV file has all of them."""

REACHED = "reached"

Key = TypeVar("Key", bound=Hashable)


@dataclass(frozen=True)
class Cell:
    """One algorithm at one size, under one condition.

    Attributes
    ----------
    config : ConfigSummary
    name : str
        The algorithm's display name, which is equal at all sizes.
    size, unit
        The number of nodes if it tells the study's sizes apart, or else of ranks.
    settings, slowdown : str
        The condition: other settings that vary at one size, and the slowdown.
    """

    config: ConfigSummary
    name: str
    size: int
    unit: str
    settings: str
    slowdown: str

    @property
    def trial(self) -> TrialInfo:
        """The settings of the first run."""
        return self.config.group.first.trial

    @property
    def condition(self) -> str:
        """The title of the cell's panel."""
        return ", ".join(filter(None, (self.settings, self.slowdown)))

    @property
    def size_label(self) -> str:
        """The size in words: "8 nodes"."""
        return pluralize(self.size, self.unit)

    @property
    def is_undisturbed(self) -> bool:
        """Whether nothing is slowed or fails."""
        return self.trial.slowdown == "none"

    @property
    def outcome(self) -> str:
        """`REACHED` if the cell has a time, or else its word in the table of times."""
        return describe_miss(self.config) or REACHED

    def identify(self) -> Record:
        """Return the first columns of the cell's rows in a figure's CSV file."""
        return {
            FieldHeading("name"): self.name,
            **identity_fields(self.config),
            FieldHeading("case"): self.config.case,
            FieldHeading("ranks"): self.trial.ranks,
            FieldHeading("nodes"): self.config.group.nodes or None,
            FieldHeading("outcome"): self.outcome if self.trial.target else None,
        }


Cells: TypeAlias = Sequence[Cell]


def list_cells(configs: Sequence[ConfigSummary]) -> list[Cell]:
    """Return a cell for each configuration of a study."""
    names = without_hashes(name_algorithms(configs))
    nodes = _map_ranks_to_nodes(configs)
    settings = _find_free_settings(configs)
    slowdowns = name_slowdowns([config.group.first.trial for config in configs])
    cells = []
    for config in configs:
        trial = config.group.first.trial
        own_settings = [part for part in config.case.split(", ") if part in settings]
        cell = Cell(
            config,
            names[config.algorithm],
            size=nodes.get(trial.ranks, trial.ranks),
            unit="node" if nodes else "rank",
            settings=", ".join(own_settings),
            slowdown=slowdowns[trial.slowdown] or NO_SLOWDOWN,
        )
        cells.append(cell)
    return cells


def _map_ranks_to_nodes(configs: Sequence[ConfigSummary]) -> dict[int, int]:
    """Return the nodes of each number of ranks; nothing unless they map one to one."""
    ranks = {config.group.first.trial.ranks for config in configs}
    pairs = {
        (config.group.first.trial.ranks, config.group.nodes)
        for config in configs
        if config.group.nodes  # unknown after a crash
    }
    nodes = dict(pairs)
    is_one_to_one = len(ranks) == len(pairs) == len(set(nodes.values()))
    return nodes if is_one_to_one and max(nodes.values(), default=0) > 1 else {}


def _find_free_settings(configs: Sequence[ConfigSummary]) -> set[str]:
    """Return the parts of the cases that do not follow from the number of ranks."""
    cases: dict[int, list[set[str]]] = {}
    for config in configs:
        ranks = config.group.first.trial.ranks
        cases.setdefault(ranks, []).append(set(config.case.split(", ")))
    free: set[str] = set()
    for parts in cases.values():
        free |= set.union(*parts) - set.intersection(*parts)
    return free


def group_cells(
    cells: Iterable[Cell], key: Callable[[Cell], Key]
) -> dict[Key, list[Cell]]:
    """Return the cells with each key, in order of appearance."""
    groups: dict[Key, list[Cell]] = {}
    for cell in cells:
        groups.setdefault(key(cell), []).append(cell)
    return groups


def split_conditions(cells: Cells) -> list[Cells]:
    """Return the cells of each condition: by constant factor, and then the others."""
    ordered = sorted(cells, key=lambda x: (x.settings, x.trial.slow_factor or inf))
    return list(group_cells(ordered, lambda cell: cell.condition).values())


def split_algorithms(cells: Cells) -> dict[str, list[Cell]]:
    """Return the cells of each algorithm."""
    return group_cells(cells, lambda cell: cell.name)


def at_largest_size(cells: Cells) -> Cells:
    """Return the cells of the largest size among those with the most algorithms."""

    def preference(members: Cells) -> tuple[bool, int, int]:
        has_results = any(cell.outcome != FAILED for cell in members)
        contenders = sum(not cell.config.is_control for cell in members)
        return has_results, contenders, members[0].size

    return max(group_cells(cells, lambda cell: cell.size).values(), key=preference)


def choose_panels(conditions: Sequence[Cells]) -> list[Cells]:
    """Return up to `MAX_PANELS` conditions, preferring the strongest of each kind."""
    by_kind: dict[object, list[int]] = {}
    for index, (cell, *_) in enumerate(conditions):
        kind = None if cell.is_undisturbed else cell.trial.factors.get("slowdown.kind")
        by_kind.setdefault((cell.settings, kind), []).append(index)
    strongest = [
        max(indices, key=lambda index: slowdown_factor(conditions[index][0]))
        for indices in by_kind.values()
    ]
    others = [index for index in range(len(conditions)) if index not in strongest]
    return [conditions[index] for index in sorted((strongest + others)[:MAX_PANELS])]


def slowdown_factor(cell: Cell) -> float:
    """Return ``slowdown.factor``, or 1 if no worker is slowed."""
    factor = cell.trial.factors.get("slowdown.factor") if cell.trial.slow else None
    return float(factor or 1.0)

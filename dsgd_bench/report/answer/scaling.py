"""The scaling of a study over its sizes: curves, parallel efficiency and winners."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import pairwise
from math import inf
from typing import NamedTuple

from dsgd_bench.analysis import labels, stand_in
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.result import Outcome
from dsgd_bench.analysis.metrics.link_load import achieved_bandwidth
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.io.phrases import inflect, join_names, pluralize
from dsgd_bench.report.answer import table
from dsgd_bench.report.answer.grid import Column
from dsgd_bench.report.answer.names import ALL_REDUCE
from dsgd_bench.report.answer.result_lines import order_sides
from dsgd_bench.report.tables.numbers import MISSING, format_number, format_percent
from dsgd_bench.report.tables.table import ReportColumn, ReportTable, TableSection


class Point(NamedTuple):
    """An algorithm's best form at one size."""

    column: Column
    config: ConfigSummary

    @property
    def size(self) -> int:
        """The number of nodes or ranks."""
        return self.column.size

    @property
    def seconds(self) -> float | None:
        """The time to target, or else per epoch; None if there is none."""
        seconds = median_seconds(self.config)
        return seconds if 0.0 < seconds < inf else None

    @property
    def throughput(self) -> float | None:
        """The samples per second of all workers together."""
        return self.config.group.median(lambda run: run.times.samples_per_second)


@dataclass(frozen=True)
class Scaling:
    """The columns of one condition, by ascending size."""

    columns: Sequence[Column]

    @cached_property
    def curves(self) -> dict[str, list[Point]]:
        """The points of each algorithm, by its name; all-reduce comes first."""
        best: dict[str, dict[int, Point]] = {}
        for index, column in enumerate(self.columns):
            for config in sorted(column.verdict.rows, key=lambda row: not row.can_win):
                if not config.is_control:
                    points = best.setdefault(_identify_curve(config), {})
                    points.setdefault(index, Point(column, config))

        curves = {}
        for key, points in best.items():
            shortest = min((point.config.name for point in points.values()), key=len)
            curves[key if key == ALL_REDUCE else shortest] = list(points.values())
        is_rival = {x: not y[0].config.trial.is_all_reduce for x, y in curves.items()}
        return {x: curves[x] for x in sorted(curves, key=lambda x: (is_rival[x], x))}

    def find_leader(self, column: Column) -> tuple[str, Point] | None:
        """Return the name and the point of the row that a result puts first."""
        result = column.verdict.result
        sides = order_sides(result)
        if (leader := sides.faster if sides else result.leader) is None:
            return None
        for name, points in self.curves.items():
            for point in points:
                is_same = _identify_curve(point.config) == _identify_curve(leader)
                if is_same and point.column is column:
                    return name, point
        return None

    @cached_property
    def origin(self) -> Point | None:
        """The point from which ideal scaling starts: the smallest size's leader."""
        for column in self.columns:
            if (leader := self.find_leader(column)) and leader[1].seconds:
                return leader[1]
        return None

    @property
    def counts_throughput(self) -> bool:
        """Whether the efficiency compares throughputs instead of times."""
        return stand_in.is_diluted(self.columns[0].trial.factors)

    def efficiency(self, point: Point) -> float | None:
        """Return the parallel efficiency: the ideal time over a point's time.

        The samples of the diluted digits are not the model's, and vary by seed, so
        their efficiency is that of the throughput.
        """
        if self.origin and self.counts_throughput:
            ideal = (self.origin.throughput or 0.0) * point.size / self.origin.size
            return point.throughput / ideal if ideal and point.throughput else None
        if not (self.origin and self.origin.seconds and point.seconds):
            return None
        return self.origin.seconds * self.origin.size / (point.seconds * point.size)

    @property
    def winners(self) -> list[tuple[Column, str]]:
        """The sizes that have a winner, each with its name."""
        winners = []
        for column in self.columns:
            if column.verdict.result.winner and (leader := self.find_leader(column)):
                winners.append((column, leader[0]))
        return winners


def _identify_curve(config: ConfigSummary) -> str:
    """Return what the forms of an algorithm share; only a sweep chooses the forms."""
    trial = config.trial
    if "protocol" not in trial.factors:
        return config.name
    if trial.is_all_reduce:
        return ALL_REDUCE
    has_written_groups = trial.ranks_per_worker > 1 and not trial.cell.is_per_node
    return config.name if has_written_groups else trial.cell.row or config.name


def _rank_condition(column: Column) -> tuple[bool, bool]:
    """Put the conditions first that load the network, and that slow no rank."""
    trial = column.trial
    is_large = labels.PARAMETERS_KEY in trial.factors
    return not (is_large or trial.cell.table == "large_messages"), bool(trial.slow)


def list_scalings(columns: Sequence[Column]) -> list[Scaling]:
    """Return the conditions that ran at several sizes, the most telling first."""
    conditions: dict[str, list[Column]] = {}
    for column in sorted(columns, key=_rank_condition):
        conditions.setdefault(column.condition, []).append(column)
    scalings = []
    for own in conditions.values():
        scaling = Scaling(sorted(own, key=lambda column: column.size))
        if any(points[0].size < points[-1].size for points in scaling.curves.values()):
            scalings.append(scaling)
    return scalings


def list_main_scalings(scalings: Sequence[Scaling]) -> list[Scaling]:
    """Return all of `list_scalings`, but of a sweep only the most telling ones."""
    first = scalings[0].columns[-1]
    if "protocol" not in first.trial.factors:
        return list(scalings)
    rank = _rank_condition(first)
    return [x for x in scalings if _rank_condition(x.columns[-1]) == rank]


def find_opening(columns: Sequence[Column]) -> Scaling | None:
    """Return the scaling with which a report on several numbers of nodes opens.

    There is none if only one size had the large messages: the others say nothing about
    the network.
    """
    scalings = list_scalings(columns)
    if not scalings:
        return None
    first = scalings[0]
    node_counts = {x.group.nodes for y in first.columns for x in y.verdict.configs}
    lacks_large_messages, _ = _rank_condition(first.columns[-1])
    if lacks_large_messages and not all(_rank_condition(x)[0] for x in columns):
        return None
    return first if len(node_counts - {0}) > 1 else None


def name_scaling(scaling: Scaling) -> str:
    """Return "Scaling from 2 to 16 nodes with large messages"."""
    first, last = scaling.columns[0], scaling.columns[-1]
    condition = f" with {last.phrase}" if last.phrase else ""
    return f"Scaling from {first.size} to {last.size} {last.unit}s{condition}"


def describe_winners(scaling: Scaling) -> str:
    """Return a sentence on the sizes at which the winner changes."""
    winners = scaling.winners
    if not winners:
        return "No size has a decided winner."
    changes = []
    for (_, before), (column, after) in pairwise(winners):
        if before != after:
            size = pluralize(column.size, column.unit)
            close = [row.name for row in column.verdict.result.close_rivals]
            remark = f" ({before} stays close)" if before in close else ""
            changes.append(f"from {before} to {after} at {size}{remark}")
    if changes:
        return f"The winner changes {join_names(changes)}."
    last, name = winners[-1]
    if len(winners) == len(scaling.columns):
        return f"The winner is {name} at every size."
    sizes = join_names([str(column.size) for column, _ in winners])
    return f"The only winner is {name}, on {sizes} {inflect(last.unit, last.size)}."


def build_section(scaling: Scaling, *, names_winners: bool = True) -> TableSection:
    """Return each size's leader, with its time, efficiency and bandwidth.

    Without `names_winners`, another table says which of these leads are decided.
    """
    first = scaling.columns[0]
    unit, unit_seconds = table.choose_unit(scaling.columns)
    measure = first.verdict.measure.removeprefix("time ")
    header = (
        ReportColumn(f"{first.unit}s", "", str, left=True),
        ReportColumn("winner" if names_winners else "fastest", "", str, left=True),
        ReportColumn(f"{table.UNIT_NAMES.get(unit, unit)} {measure}", "", str),
        ReportColumn("parallel efficiency", "", str),
        ReportColumn("Gbit/s per node", "", str),
    )
    lines, has_undecided = [], False
    for column in scaling.columns:
        result = column.verdict.result
        winner, figures = "none", [MISSING] * 3
        if leader := scaling.find_leader(column):
            winner, point = leader
            figures = _format_figures(scaling, point, unit_seconds)
            if column.verdict.is_unraced:
                winner = f"not raced ({winner})"
            elif result.outcome is Outcome.UNOPPOSED:
                winner += " (no rival)"
            elif names_winners and not result.winner:
                winner, has_undecided = f"undecided ({winner})", True
        lines.append((str(column.size), winner, *figures))

    notes = [describe_winners(scaling)] if names_winners else []
    if has_undecided:
        notes.append("An undecided line shows the algorithm that is ahead.")
    if any(column.verdict.is_unraced for column in scaling.columns):
        notes.append(
            "Without a race, a size has untuned times, which make the efficiencies"
            " rough; to race it, run it alone."
        )
    if scaling.origin:
        size = pluralize(scaling.origin.size, first.unit)
        subject = "the throughput " if scaling.counts_throughput else ""
        notes.append(
            f"The efficiency compares {subject}with a linear speedup from {size}."
        )
    return TableSection(name_scaling(scaling), ReportTable(header, tuple(lines)), notes)


def _format_figures(scaling: Scaling, point: Point, unit_seconds: float) -> list[str]:
    efficiency = scaling.efficiency(point)
    bandwidth = point.config.group.median(achieved_bandwidth)
    return [
        table.format_cell(point.config, unit_seconds),
        f"{format_percent(efficiency)} %" if efficiency else MISSING,
        format_number(bandwidth / 1e9) if bandwidth else MISSING,
    ]

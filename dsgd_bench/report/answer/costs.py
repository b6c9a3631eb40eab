"""The cost of each slowdown to plain DDP, and what remains of it with the best choice.

Plain DDP needs the same samples in all conditions, so its cost is free of luck.
"""

from collections.abc import Sequence
from dataclasses import replace
from math import inf
from typing import NamedTuple

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.result import Outcome
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.report.answer import main_table, table, winner_grid
from dsgd_bench.report.answer.grid import Column
from dsgd_bench.report.tables.numbers import MISSING, format_span
from dsgd_bench.report.tables.table import TableSection

COMMUNICATION = "communication"

COMMUNICATION_SPANS = ("group", "waiting", "transfer")

LIMITING_COST = 1.1
"""Factor on the time from which communication is said to limit the training."""

ARROW = "\N{RIGHTWARDS ARROW}"


class Cost(NamedTuple):
    """The times of plain DDP and the best choice, over its time without the cause."""

    plain: float | None = None
    best: float | None = None
    is_predicted: bool = False


def build_section(columns: Sequence[Column], *, has_grid: bool) -> TableSection | None:
    """Return the costs at all sizes of a grid, or else at the largest one."""
    if not winner_grid.is_sweep(columns):
        return None
    largest = max(column.size for column in columns)
    costs: list[tuple[Column, Cost]] = []
    for column in (x for x in columns if has_grid or x.size == largest):
        reference = _find_undisturbed(column, columns)
        if reference is column and has_grid and _sends_real_size(column):
            costs.append(
                (replace(column, slowdown=COMMUNICATION), _cost_communication(column))
            )
        elif reference and reference is not column:
            costs.append((column, _compare(column, reference)))
    if not any(cost.plain for _, cost in costs):
        return None

    by_column = {id(column): cost for column, cost in costs}
    grid = winner_grid.tabulate(
        [column for column, _ in costs], lambda x: _format_cost(by_column[id(x)])
    )
    plain = main_table.name_plain(columns)
    notes = [f"Both figures compare with {plain} without that cause."]
    if has_grid:
        notes += _describe_largest([x for x in costs if x[0].size == largest], plain)
        notes.append(_describe_gains(columns, plain))
    if any(cost.is_predicted for _, cost in costs):
        notes.append(f"{table.PREDICTED} marks a prediction.")
    title = f"Time that each cause adds, with {plain} {ARROW} with the best choice"
    return TableSection(title, grid, list(filter(None, notes)))


def _find_undisturbed(column: Column, columns: Sequence[Column]) -> Column | None:
    """Return the column of the same size and settings without any slowdown."""
    found = []
    for other in columns:
        is_plain = other.trial.slowdown == "none" and not other.trial.cell.table
        if is_plain and other.size == column.size:
            found.append(other)
    if len(found) > 1:
        found = [other for other in found if other.settings == column.settings]
    return found[0] if len(found) == 1 else None


def _sends_real_size(column: Column) -> bool:
    return labels.PARAMETERS_KEY in column.trial.factors or column.trial.is_workload


def _cost_communication(column: Column) -> Cost:
    """Return the times over that of plain DDP with free communication."""
    plain = main_table.find_plain(column)
    if plain is None or column.verdict.result.outcome is Outcome.UNRELIABLE:
        return Cost()
    share = sum(plain.group.shares.get(span, 0.0) for span in COMMUNICATION_SPANS)
    if not (plain.group.shares and share < 1):
        return Cost()
    gain = _find_gain_over_plain(column)
    return Cost(1 / (1 - share), gain and 1 / (1 - share) / gain)


def _compare(column: Column, reference: Column) -> Cost:
    """Return a condition's cost, without the effect of another gradient time."""
    pair = column, reference
    if any(x.verdict.result.outcome is Outcome.UNRELIABLE for x in pair):
        return Cost()
    seconds, usual = (x.trial.factors.get("compute.seconds") or 1.0 for x in pair)
    slowed, undisturbed = map(main_table.find_plain, pair)
    plain = _divide_times(slowed, undisturbed, usual / seconds)
    if plain and (gain := _find_gain_over_plain(column)):
        return Cost(plain, plain / gain)
    best = _divide_times(column.verdict.result.advised, undisturbed, usual / seconds)
    if slowed or column.trial.cell.table != "large_messages":
        return Cost(plain, best)
    # Plain all-reduce adds an all-reduce to each gradient, and the rivals timed one.
    runs = [run for config in column.verdict.configs for run in config.group.runs]
    timed = [x.target.all_reduce for x in runs if x.trial.ranks_per_worker == 1]
    if not (any(timed) and column.trial.factors.get("compute.seconds")):
        return Cost(None, best)
    return Cost(1 + min(filter(None, timed)) / seconds, best, is_predicted=True)


def _find_gain_over_plain(column: Column) -> float | None:
    """Return the advised row's speedup, on the same evidence as the column's result."""
    result, plain = column.verdict.result, main_table.find_plain(column)
    if result.plain:
        return 1.0 if result.keeps_plain_ddp else result.plain.speedup
    means = {id(row.config): row.seconds for row in result.times}
    if id(plain) in means and id(result.advised) in means:
        return means[id(plain)] / means[id(result.advised)]
    return _divide_times(plain, result.advised, 1.0)


def _divide_times(
    first: ConfigSummary | None, second: ConfigSummary | None, scale: float
) -> float | None:
    if first is None or second is None:
        return None
    times = median_seconds(first), median_seconds(second)
    return scale * times[0] / times[1] if all(0 < x < inf for x in times) else None


def _format_percent(factor: float | None) -> str:
    return f"{round(100 * (factor - 1)):+,} %" if factor else MISSING


def _format_cost(cost: Cost) -> str:
    if not (cost.plain or cost.best):
        return MISSING
    mark = table.PREDICTED if cost.is_predicted else ""
    return f"{mark}{_format_percent(cost.plain)} {ARROW} {_format_percent(cost.best)}"


def _describe_largest(costs: Sequence[tuple[Column, Cost]], name: str) -> list[str]:
    """Return whether the network limits the largest size, and a slow node's cost."""
    sentences = []
    for column, (plain, best, _) in costs:
        if not (plain and best) or column.settings:
            continue
        size, added = pluralize(column.size, column.unit), _format_percent(plain)
        if column.slowdown == COMMUNICATION and column.trial.nodes > 1:
            verb = "limits" if plain >= LIMITING_COST else "does not limit"
            sentences.append(
                f"On {size}, the network {verb} {name}: communication adds"
                f" {added.lstrip('+')} to its time."
            )
        elif column.has_slow_node:
            sentences.append(
                f"With {column.phrase}, {name} takes {added.lstrip('+')} longer, and"
                f" the best choice is then {plain / best:.2f} times as fast."
            )
    return sentences


def _describe_gains(columns: Sequence[Column], name: str) -> str:
    """Return the gain of the best choice without a slowdown, over all sizes."""
    gains = []
    for column in columns:
        is_undisturbed = _find_undisturbed(column, columns) is column
        if is_undisturbed and (gain := _find_gain_over_plain(column)):
            gains.append(gain)
    if all(round(gain, 2) == 1 for gain in gains):
        return ""
    ratio = format_span(gains, "{:.2f}".format)
    return f"Without a slowdown, the best choice is {ratio} times as fast as {name}."

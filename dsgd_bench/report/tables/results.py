"""Results tables of a study as text cells, shared by terminal, Markdown and HTML."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Any

from dsgd_bench.algorithms.facts import STALENESS
from dsgd_bench.analysis import legacy_runs
from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.analysis.comparison import REFERENCE, ConfigSummary
from dsgd_bench.analysis.metrics.run_record import Metric
from dsgd_bench.analysis.stats.paired import Significance
from dsgd_bench.report.tables.numbers import (
    DASH,
    NONE,
    estimated,
    faster,
    number,
    percent,
)

AGAINST = f"vs. {REFERENCE}"
"""Name of the column that compares each algorithm with the reference algorithm."""
FREE_AVERAGE = "free average"
"""Name of the column with the papers' convention of time to target."""
TIME_COLUMNS = ("compute", "injected", "waiting", "transfer", "update", "other")
"""Time categories shown in the table; snapshot time is included in "other"."""
BARS = tuple(span for span in TIME_COLUMNS if span != "waiting")
"""Time categories that the HTML page shows only in a stacked bar, not as columns."""


@dataclass(frozen=True)
class Column:
    """A table column: its header, and the function that formats its cells.

    Attributes
    ----------
    name, unit : str
        The header. `unit` is a unit such as "s" or "%", or names the counted quantity.
    cell : callable
        Takes the object behind a row, usually a `ConfigSummary`, and returns the cell's
        text.
    left : bool
        Whether the cells are text and therefore left-aligned.
    wide : bool
        Whether the cells are sentences, which the HTML page may wrap.
    key : callable, optional
        Numeric sort key for the HTML page, for cells that do not begin with that value.
    """

    name: str
    unit: str
    cell: Callable[[Any], str]
    left: bool = False
    wide: bool = False
    key: Callable[[Any], float | None] | None = None


@dataclass(frozen=True)
class Table:
    """A table of formatted text cells, independent of the output format.

    Attributes
    ----------
    columns : tuple of Column
    cells : tuple of tuple of str
        One tuple per row, in the order of the columns.
    rules : tuple of int
        Indices of the rows that begin a new block.
    keys : mapping of str to tuple of float or None
        Sort keys by column name, which the HTML page uses instead of the cell text.
    """

    columns: tuple[Column, ...]
    cells: tuple[tuple[str, ...], ...]
    rules: tuple[int, ...] = ()
    keys: Mapping[str, tuple[float | None, ...]] = field(default_factory=dict)

    @property
    def with_units(self) -> bool:
        """Whether a header has a unit, so that headers take two lines."""
        return any(column.unit for column in self.columns)


def results(lines: Sequence[ConfigSummary]) -> Table:
    """Return the main results table: times, speedups, staleness and time breakdown."""
    columns = [*_labels(lines), Column("reached", "runs", reached)]
    if _any_target(lines):
        columns.append(Column("time to target", "s", time_to_target))
        columns += _present(lines, [Column(FREE_AVERAGE, "s to target", _free_average)])
        columns.append(
            Column("epochs", "to target", _cost(lambda row: row.target.epochs))
        )
    columns += [
        Column(AGAINST, _against_unit(lines), against, key=_times_reference),
        Column("epoch", "s", time_per_epoch),
        *_straggler(lines),
        Column("staleness", "mean/max", staleness),
        Column("consensus", "distance", _median(lambda row: row.quality.distance)),
        Column("sent", "kB/grad.", _kilobytes(lambda row: row.traffic.bytes_out)),
        *(Column(span, "%", _share(span)) for span in ("waiting", *BARS)),
    ]
    return _table(columns, lines)


def work(lines: Sequence[ConfigSummary]) -> Table:
    """Return the second table: quality, work per rank and traffic."""
    columns = [
        *_labels(lines),
        Column("final loss", "average model", final_loss),
        Column("accuracy", "average model", _median(lambda row: row.quality.accuracy)),
        *_present(lines, [Column(AGAINST, "accuracy points", _points)]),
        Column("steps per rank", f"min{DASH}max", steps),
        Column("slowest rank", "rank", _common(lambda row: row.times.worst_rank)),
        Column("most waited for", "rank", _common(lambda row: row.times.waited_for)),
        Column("blocked", "s per rank", _median(lambda row: row.times.blocked)),
        Column("overlapped", "s per rank", _median(lambda row: row.times.overlapped)),
        Column("messages", "per gradient", _median(lambda row: row.traffic.messages)),
        Column("exchanges", "per gradient", _median(lambda row: row.traffic.exchanges)),
        *_present(lines, _EXTRA),
    ]
    return _table(columns, lines)


def notes(table: Table, lines: Sequence[ConfigSummary]) -> list[str]:
    """Return notes explaining a table's intervals, question marks and columns."""
    found = _bounds(table)
    if any(column.name == AGAINST for column in table.columns):
        found += _untold(lines)
    if any(column.name == FREE_AVERAGE for column in table.columns):
        found.append(
            f"{FREE_AVERAGE}: the papers' convention, which excludes the time to form"
            " the average model."
        )
    if any(column.name == "staleness" for column in table.columns):
        found += _families(lines)
    return found


def brief_notes(table: Table, lines: Sequence[ConfigSummary]) -> list[str]:
    """Return the notes on intervals and question marks for the short report's table."""
    if not any("?" in cell for row in table.cells for cell in row[1:]):
        return _bounds(table)
    note = "?: not statistically significant"
    if repeats := _more_repeats(lines):
        note += f"; about {repeats} more repeats would decide (--until-told)"
    if any(line.below_resolution for line in lines):
        note += "; some differences are below the resolution of the times"
    return [*_bounds(table), f"{note}."]


def _bounds(table: Table) -> list[str]:
    """Return the meaning of the brackets that occur in a table."""
    text = " ".join(cell for row in table.cells for cell in row)
    found = []
    if "[" in text:
        found.append("[low, high]: 95 % confidence interval.")
    if any(f"{digit}{DASH}" in text for digit in "0123456789"):
        found.append(f"(low{DASH}high): range of the runs, too few for an interval.")
    return found


def _more_repeats(lines: Sequence[ConfigSummary]) -> str:
    """Return "6" or "6 to 9": extra repeats needed for the inconclusive comparisons."""
    more = [line.more_repeats for line in lines if line.more_repeats]
    if not more:
        return ""
    return str(min(more)) if min(more) == max(more) else f"{min(more)} to {max(more)}"


def _untold(lines: Sequence[ConfigSummary]) -> list[str]:
    """Return the notes on comparisons that are not statistically significant."""
    found = []
    if repeats := _more_repeats(lines):
        found.append(
            f"faster?, slower?: not statistically significant; about {repeats} more"
            " repeats would decide (study.repeats, or run --until-told)."
        )
    if any(line.below_resolution for line in lines):
        found.append(
            "Some differences are below the resolution of the times; more repeats would"
            " not decide them."
        )
    return found


def without(table: Table, names: Sequence[str]) -> Table:
    """Return the table without the named columns."""
    kept = [i for i, column in enumerate(table.columns) if column.name not in names]
    columns = tuple(table.columns[i] for i in kept)
    cells = tuple(tuple(row[i] for i in kept) for row in table.cells)
    return Table(columns, cells, table.rules, table.keys)


def reached(line: ConfigSummary) -> str:
    """Return the count of runs at the target, plus any failures: "1/3, 1 crashed"."""
    group = line.group
    count = len(group.rows)
    words = [
        f"{group.reached}/{count}" if group.first.trial.target else f"{NONE}/{count}"
    ]
    for status in ("diverged", "crashed", "unreadable"):
        if group.statuses[status]:
            words.append(f"{group.statuses[status]} {status}")
    return ", ".join(words)


def time_to_target(line: ConfigSummary) -> str:
    """Return the median time to target, with misses as infinite."""
    if not line.group.first.trial.target:
        return "no target"
    text = estimated(line.group.time_to_target) if line.group.reached else "not reached"
    return legacy_runs.mark_if_legacy(text, line.group.rows)


def _free_average(line: ConfigSummary) -> str:
    """Return the median time to target by the papers' convention."""
    if legacy_runs.has_legacy(line.group.rows):
        return NONE
    return _cost(lambda row: row.target.free_average)(line)


def time_per_epoch(line: ConfigSummary) -> str:
    """Return the median time per epoch with its interval."""
    return estimated(line.group.time_per_epoch)


def against(line: ConfigSummary) -> str:
    """Return the speedup or slowdown relative to the reference algorithm, as text."""
    if line.is_reference:
        return "reference"
    if line.reference_missed_target and line.group.reached:
        return "reference failed"
    return faster(
        line.relative_to_reference,
        sure=line.significance is not Significance.INCONCLUSIVE,
    )


def _times_reference(line: ConfigSummary) -> float | None:
    """Return the ratio of a configuration's time to the reference algorithm's time."""
    found = line.relative_to_reference
    return 1.0 if line.is_reference else found.value if found else None


def staleness(line: ConfigSummary) -> str:
    """Return the mean and maximum staleness as "1.24/7", or a dash if unavailable."""
    return _extent(lambda row: row.staleness.mean, lambda row: row.staleness.maximum)(
        line
    )


def _points(line: ConfigSummary) -> str:
    """Return the accuracy gain over the reference algorithm in percentage points."""
    if (found := line.accuracy_difference) is None:
        return NONE
    value, low, high = (  # adding 0.0 turns -0.0 into 0.0
        round(100.0 * each, 1) + 0.0 for each in (found.value, found.low, found.high)
    )
    bounds = f" [{low:+.1f}, {high:+.1f}]" if found.confidence else ""
    return f"{value:+.1f}{bounds}"


def steps(line: ConfigSummary) -> str:
    """Return the range of step counts over all ranks and runs."""
    done = [count for row in line.group.rows for count in row.times.steps_per_rank]
    if not done:
        return NONE
    low, high = min(done), max(done)
    return str(low) if low == high else f"{low}{DASH}{high}"


def shown_shares(group: RunGroup) -> dict[str, float]:
    """Return the time fraction of each of `TIME_COLUMNS`; empty if no step ran."""
    shares = dict(group.shares)
    if shares:
        shares["other"] += shares.pop("snapshot")
    return {span: shares[span] for span in TIME_COLUMNS} if shares else {}


def _labels(lines: Sequence[ConfigSummary]) -> list[Column]:
    columns = [
        Column("algorithm", "", lambda line: line.algorithm, left=True),
        Column("slowdown", "", lambda line: line.group.first.trial.slowdown, left=True),
    ]
    if any(line.case for line in lines):
        columns.insert(0, Column("case", "", lambda line: line.case, left=True))
    return columns


def _straggler(lines: Sequence[ConfigSummary]) -> list[Column]:
    """Return the columns on slowdowns; none where the study has no slowdown."""
    if all(line.group.first.trial.slow_factor == 1.0 for line in lines):
        return []
    columns = [
        Column("slowdown", "measured", lambda x: estimated(x.relative_to_baseline))
    ]
    if any(line.predicted_slowdown for line in lines):
        columns.append(
            Column(
                "slowdown", "predicted", lambda line: number(line.predicted_slowdown)
            )
        )
    if any(line.paper for line in lines):
        columns.append(Column("slowdown", "paper", lambda line: number(line.paper)))
    return columns


def _any_target(lines: Sequence[ConfigSummary]) -> bool:
    return any(line.group.first.trial.target for line in lines)


def _against_unit(lines: Sequence[ConfigSummary]) -> str:
    return "time to target" if _any_target(lines) else "time per epoch"


def _share(span: str) -> Callable[[ConfigSummary], str]:
    return lambda line: percent(shown_shares(line.group).get(span))


def _median(of: Metric) -> Callable[[ConfigSummary], str]:
    return lambda line: number(line.group.median(of))


def _cost(of: Metric) -> Callable[[ConfigSummary], str]:
    """Return a formatter for a median cost to target; a dash if it is infinite."""

    def cell(line: ConfigSummary) -> str:
        cost = line.group.median_to_target(of)
        return NONE if cost == inf else number(cost)

    return cell


def final_loss(line: ConfigSummary) -> str:
    """Return the final loss, with its standard error if sampled: "0.528 ± 0.007"."""
    loss = number(line.group.median(lambda row: row.quality.loss))
    error = line.group.maximum(lambda row: row.quality.loss_error)
    return f"{loss} ± {error:.1g}" if error else loss


def _extent(mean: Metric, most: Metric) -> Callable[[ConfigSummary], str]:
    """Return a formatter for the median of run means and the maximum: "1.24/7"."""

    def cell(line: ConfigSummary) -> str:
        average, largest = line.group.median(mean), line.group.maximum(most)
        if average is None or largest is None:
            return NONE
        return f"{number(average)}/{largest:.0f}"

    return cell


def _kilobytes(of: Metric) -> Callable[[ConfigSummary], str]:
    def cell(line: ConfigSummary) -> str:
        found = line.group.median(of)
        return NONE if found is None else number(found / 1000.0)

    return cell


def _weights(line: ConfigSummary) -> str:
    """Return the range of push-sum weights over all runs."""
    least = min(line.group.values(lambda row: row.weights.minimum), default=None)
    most = line.group.maximum(lambda row: row.weights.maximum)
    if least is None:
        return NONE
    return number(least) if least == most else f"{number(least)}{DASH}{number(most)}"


_EXTRA = (
    Column("energy", "J, to target or per epoch", _cost(lambda row: row.energy)),
    Column("server sent", "kB/grad.", _kilobytes(lambda row: row.traffic.server_out)),
    Column(
        "server received", "kB/grad.", _kilobytes(lambda row: row.traffic.server_in)
    ),
    Column(
        "loose staleness",
        "mean/max",
        _extent(
            lambda row: row.staleness.loose_mean,
            lambda row: row.staleness.loose_max,
        ),
    ),
    Column(
        "age",
        "steps",
        _extent(lambda row: row.staleness.age_mean, lambda row: row.staleness.age_max),
    ),
    Column("push-sum weight", f"min{DASH}max", _weights),
)
"""Optional columns, for metrics that only some runs have."""


def _present(lines: Sequence[ConfigSummary], columns: Sequence[Column]) -> list[Column]:
    """Return the columns that have a value for at least one configuration."""
    return [
        column for column in columns if any(column.cell(line) != NONE for line in lines)
    ]


def _families(lines: Sequence[ConfigSummary]) -> list[str]:
    """Return one note per staleness definition, naming the algorithms that use it."""
    found: dict[str, list[str]] = {}
    for line in lines:
        row = line.group.first
        if line.group.median(lambda row: row.staleness.mean) is not None:
            found.setdefault(row.staleness.kind, []).append(row.trial.algorithm)
    return [
        f"staleness of {', '.join(dict.fromkeys(kinds))}: {STALENESS.get(family, '')}."
        for family, kinds in found.items()
    ]


def _common(of: Metric) -> Callable[[ConfigSummary], str]:
    """Return a formatter for the most common value among a configuration's runs."""

    def cell(line: ConfigSummary) -> str:
        values = [int(value) for value in line.group.values(of)]
        return str(max(values, key=values.count)) if values else NONE

    return cell


def _table(columns: Sequence[Column], lines: Sequence[ConfigSummary]) -> Table:
    cells = tuple(tuple(column.cell(line) for column in columns) for line in lines)
    blocks = [(line.case, line.group.first.trial.slowdown) for line in lines]
    rules = tuple(i for i in range(1, len(blocks)) if blocks[i] != blocks[i - 1])
    keys = {
        column.name: tuple(map(column.key, lines)) for column in columns if column.key
    }
    return Table(tuple(columns), cells, rules, keys)

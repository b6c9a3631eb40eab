"""Before/after table showing which configurations became faster or slower."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from dsgd_bench.analysis import definitions
from dsgd_bench.analysis.comparison import Line, compare
from dsgd_bench.analysis.regressions import Change
from dsgd_bench.analysis.stats.paired import Told
from dsgd_bench.analysis.summary import Group
from dsgd_bench.report.tables.numbers import NONE, estimated, number
from dsgd_bench.report.tables.results import Column, Table


class Changed(NamedTuple):
    """One table row: a configuration, labeled as in its report, and its change."""

    line: Line
    change: Change


def studies(changes: Sequence[Change]) -> Iterator[tuple[str, list[Changed]]]:
    """Yield each study's name and changed configurations, in report order."""
    found: dict[str, dict[int, Change]] = {}
    for change in changes:
        study = found.setdefault(change.after.first.trial.study, {})
        study[id(change.after)] = change
    for name, of in sorted(found.items()):
        lines = compare([change.after for change in of.values()])
        yield name, [Changed(line, of[id(line.group)]) for line in lines]


def table(changed: Sequence[Changed]) -> Table:
    """Return the table of times before and after, their ratio and its significance."""
    units = {_unit(each) for each in changed}
    unit = units.pop() if len(units) == 1 else ""
    columns = [
        Column("case", "", lambda each: each.line.case, left=True),
        Column("algorithm", "", lambda each: each.line.algorithm, left=True),
        Column(
            "slowdown", "", lambda each: each.line.group.first.trial.slowdown, left=True
        ),
        Column("time", "", _unit, left=True),
        Column("before", unit, lambda each: _time(each.change, each.change.before)),
        Column("after", unit, lambda each: _time(each.change, each.change.after)),
        Column("after / before", "1", _ratio),
        Column("verdict", "", told),
        Column("more repeats", "needed", lambda each: str(each.change.more or NONE)),
    ]
    needless = {
        "case": not any(each.line.case for each in changed),
        "time": bool(unit),
        "more repeats": not any(each.change.more for each in changed),
    }
    columns = [column for column in columns if not needless.get(column.name)]
    cells = tuple(tuple(column.cell(each) for column in columns) for each in changed)
    return Table(tuple(columns), cells)


def told(each: Changed) -> str:
    """Return the verdict cell: "faster", "slower", or why neither can be claimed."""
    found = each.change.found
    if found is None:
        return "no common repeat"
    if found.ratio.low == found.ratio.high == 1.0:
        return "equal"
    if (
        found.below_resolution
        and each.change.told is Told.OPEN
        and not each.change.more
    ):
        return "below resolution"
    return each.change.told.label


def _unit(each: Changed) -> str:
    if not each.change.to_target:
        return "s per epoch"
    return definitions.marked("s to target", each.change.after.rows)


def _time(change: Change, group: Group) -> str:
    """Return the median time, with the count of runs at the target if any missed."""
    found = group.time_to_target if change.to_target else group.time_per_epoch
    shown = number(found.value if found else None)
    if found is not None and found.bound is not None:
        shown = estimated(found)
    if not change.to_target or group.reached == len(group.rows):
        return shown
    return f"{shown} ({group.reached}/{len(group.rows)})"


def _ratio(each: Changed) -> str:
    return estimated(each.change.found.ratio) if each.change.found else NONE

"""Performance history of archived configurations across commits."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise

from dsgd_bench.analysis import definitions, labels
from dsgd_bench.analysis.metrics.run_record import Row
from dsgd_bench.analysis.regressions import Change, Point, began, judged, point
from dsgd_bench.analysis.stats.medians import Estimate
from dsgd_bench.analysis.stats.paired import Told
from dsgd_bench.analysis.summary import Group
from dsgd_bench.errors import ConfigError
from dsgd_bench.history import provenance_diff
from dsgd_bench.history.archive import revision
from dsgd_bench.history.run_set import Runs
from dsgd_bench.io.escape import token
from dsgd_bench.report import legacy_warning
from dsgd_bench.report.export import fom
from dsgd_bench.report.tables.numbers import NONE, estimated
from dsgd_bench.report.tables.results import Column, Table

COMMIT, SHORT = "commit.hash", 12
"""Provenance key of the commit hash, and the number of its digits that are shown."""

TO_TARGET = "s to target"

FEW = 2
"""Maximum number of environment differences that are listed; the rest are counted."""


@dataclass(frozen=True)
class Entry:
    """One measurement of a configuration in its history.

    Attributes
    ----------
    group : Group
        The runs of this measurement.
    time : Estimate or None
        Median time to target or time per epoch, in seconds.
    change : Change or None
        Comparison with the previous entry; None for the first entry, and where the
        definition of time to target changes.
    """

    group: Group
    time: Estimate | None
    change: Change | None

    @property
    def began(self) -> str:
        """The start time of the earliest run."""
        return min(map(began, self.group.rows))

    @property
    def told(self) -> bool:
        """Whether the change from the previous entry is statistically significant."""
        return self.change is not None and self.change.told is not Told.OPEN


@dataclass(frozen=True)
class History:
    """A configuration's history; `name` is its FOM name, `unit` names the metric."""

    name: str
    unit: str
    entries: tuple[Entry, ...]


def histories(runs: Runs, words: Sequence[str] = ()) -> list[History]:
    """Return the histories of the configurations that match all filters, by name.

    Parameters
    ----------
    runs : Runs
        The runs of an archive.
    words : sequence of str
        Filters: name components such as ``"adpsgd"``, or settings such as
        ``"ranks=4"``. One string may hold several, comma-separated as in FOM names.

    Raises
    ------
    ConfigError
        If no configuration matches.
    """
    found: dict[Point, list[Row]] = {}
    for row in sorted(runs.rows, key=began):
        found.setdefault(point(row), []).append(row)
    named = dict(_named(list(found.values())))
    asked = {part for word in words for part in word.split(",") if part}
    asked = {part for part in asked if not part.startswith("seed=")}
    chosen = [name for name in sorted(named) if asked <= _parts(name, named[name][-1])]
    if not chosen:
        raise ConfigError(
            f"{runs.name} has no configuration that matches "
            f"{' and '.join(sorted(asked))}: give parts of a name such as {min(named)}"
        )
    return [_history(name, named[name]) for name in chosen]


def _named(points: Sequence[Sequence[Row]]) -> Iterator[tuple[str, Sequence[Row]]]:
    """Yield each configuration's name, which is unique in its study, and its runs."""
    studies: dict[str, list[Sequence[Row]]] = {}
    for rows in points:
        studies.setdefault(rows[-1].trial.study, []).append(rows)
    for study, of in studies.items():
        called = fom.names([rows[-1] for rows in of], seeds=False)
        before = f"study={token(study)}," if len(studies) > 1 else ""
        for rows in of:
            yield before + called[study, rows[-1].trial.id], rows


def _parts(name: str, row: Row) -> set[str]:
    """Return the filters that match a configuration: name components and settings."""
    settings = row.trial.factors.items()
    return {*name.split(","), *(token(f"{k}={labels.brief(v)}") for k, v in settings)}


def parted(rows: Iterable[Row]) -> list[Group]:
    """Split a configuration's chronologically ordered runs into measurements.

    A new measurement begins when the commit or the definition of time to target
    changes, or when a repeat is run again.
    """
    found: list[dict[tuple[int, int], Row]] = []
    last = None
    for row in rows:
        version = revision(row), row.target.legacy
        repeat = row.trial.repeat, row.trial.seed
        if version != last or repeat in found[-1]:
            found.append({})
        found[-1][repeat], last = row, version
    return [Group(tuple(row for _, row in sorted(runs.items()))) for runs in found]


def _history(name: str, rows: Sequence[Row]) -> History:
    groups = parted(rows)
    reached = any(group.reached for group in groups)
    times = [
        group.time_to_target if reached else group.time_per_epoch for group in groups
    ]
    pairs = {
        place: (old, new)
        for place, (old, new) in enumerate(pairwise(groups), 1)
        if not (reached and definitions.is_mixed(old.rows + new.rows))
    }
    changes = dict(zip(pairs, judged(list(pairs.values())), strict=True))
    entries = tuple(map(Entry, groups, times, map(changes.get, range(len(groups)))))
    return History(name, TO_TARGET if reached else "s per epoch", entries)


def warnings(histories: Iterable[History]) -> list[str]:
    """Return a warning if any time to target shown uses the legacy definition."""
    shown = (e for each in histories if each.unit == TO_TARGET for e in each.entries)
    if not any(definitions.has_legacy(entry.group.rows) for entry in shown):
        return []
    return [
        f"Warning: times marked {definitions.MARK} use {legacy_warning.CAUSE}. They "
        "are not compared with other times.",
        legacy_warning.REMEDY,
    ]


def table(history: History) -> Table:
    """Return a table with one row per measurement of the configuration."""
    columns = (
        Column(
            "started",
            "UTC",
            lambda entry: entry.began[: provenance_diff.MINUTES],
            left=True,
        ),
        Column("commit", "", _commit, left=True),
        Column("runs", "", lambda entry: str(len(entry.group.rows))),
        Column("time", history.unit, lambda entry: _time(entry, history.unit)),
        Column("ratio to previous", "1", _ratio),
        Column("verdict", "", _verdict),
        Column("other changes", "", _besides),
    )
    cells = tuple(
        tuple(column.cell(entry) for column in columns) for entry in history.entries
    )
    return Table(columns, cells)


def _time(entry: Entry, unit: str) -> str:
    text = estimated(entry.time)
    return definitions.marked(text, entry.group.rows) if unit == TO_TARGET else text


def _commit(entry: Entry) -> str:
    return revision(entry.group.first)[:SHORT] or NONE


def _ratio(entry: Entry) -> str:
    found = entry.change and entry.change.found
    return estimated(found.ratio) if found else NONE


def _verdict(entry: Entry) -> str:
    return entry.change.told.label if entry.change else NONE


def _besides(entry: Entry) -> str:
    """List environment differences, except the commit, in this and the prior entry."""
    runs = entry.group.rows
    before = entry.change.before.rows if entry.change else runs
    names = [name for name in provenance_diff.between(before, runs) if name != COMMIT]
    more = [f"and {len(names) - FEW} more"] if len(names) > FEW else []
    return ", ".join([*names[:FEW], *more]) or NONE

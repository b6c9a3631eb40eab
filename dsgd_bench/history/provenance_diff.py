"""Differences in provenance, machine settings and inputs between two sets of runs."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import product

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.metrics.run_record import Row
from dsgd_bench.analysis.regressions import began
from dsgd_bench.analysis.summary import Group
from dsgd_bench.host.provenance import UNSET
from dsgd_bench.io.redaction import WITHHELD
from dsgd_bench.report.export.publishing import DEFAULT_POLICY
from dsgd_bench.report.provenance_warnings import facts, settings
from dsgd_bench.report.tables.numbers import NONE
from dsgd_bench.report.tables.results import Column, Table
from dsgd_bench.spec.input_file import INPUT_KEYS

PATHS = ("libmpi_path", "software.libmpi")
"""Provenance keys that are ignored because they depend on the installation path."""

LONGEST = 40
"""Length to which values are truncated, unless that makes them look identical."""

MINUTES = len("2026-12-23T18:28")
"""Length of a timestamp truncated to minutes."""

MOST = 100
"""Maximum number of configurations per side searched for the most similar pair."""

FEW = 4
"""Maximum number of settings that a message lists; the rest are counted."""

Sides = tuple[set[str], set[str]]
"""The sets of values of one property, before and after."""


def table(names: tuple[str, str], before: Sequence[Row], after: Sequence[Row]) -> Table:
    """Return a table of when both sets were run and how their environments differ.

    A cell lists several values if the runs of that set differ among themselves.

    Parameters
    ----------
    names : (str, str)
        Display names of the two sets.
    before, after : sequence of Row
        The runs that are compared.
    """
    cells: list[tuple[str, ...]] = [
        ("results", *names),
        ("started", _when(before), _when(after)),
    ]
    found = between(before, after)
    cells += [(name, *_shown(sides)) for name, sides in found.items()]
    columns = (
        Column("environment", "", str, left=True),
        Column("before", "", str, left=True),
        Column("after", "", str, left=True),
    )
    return Table(columns, tuple(cells))


def between(before: Sequence[Row], after: Sequence[Row]) -> dict[str, Sides]:
    """Return the provenance values, machine settings and input hashes that differ."""
    return (
        dict(sorted(_facts(before, after)))
        | _settings(before, after)
        | _inputs(before, after)
    )


def apart(before: Sequence[Group], after: Sequence[Group]) -> str:
    """Describe how the most similar configurations of two sets of runs differ."""
    one, other = min(
        product(before[:MOST], after[:MOST]),
        key=lambda pair: len(_settings_of(pair[0]) ^ _settings_of(pair[1])),
    )
    if one.first.fabric != other.first.fabric:
        return "one was measured and the other simulated"
    old, new = one.first.trial.factors, other.first.trial.factors
    names = [name for name in {*old, *new} if old.get(name) != new.get(name)]
    words = [
        f"{name} is {_setting(old.get(name))} vs. {_setting(new.get(name))}"
        for name in sorted(names, key=lambda name: (not name.endswith("kind"), name))
    ]
    more = [f"and {len(words) - FEW} more differ"] if len(words) > FEW else []
    return ", ".join([*words[:FEW], *more])


def _settings_of(group: Group) -> frozenset[tuple[str, object]]:
    row = group.first
    return frozenset({**row.trial.factors, "": row.fabric}.items())


def _setting(value: object) -> str:
    return "unset" if value is None else labels.brief(value)


def _facts(before: Sequence[Row], after: Sequence[Row]) -> Iterator[tuple[str, Sides]]:
    """Yield the provenance values that differ among runs with the same rank count.

    Rank counts are compared separately, because more ranks may need more hosts.
    """
    found: dict[tuple[str, int], Sides] = defaultdict(lambda: (set(), set()))
    for side, rows in enumerate((before, after)):
        for row in rows:
            for name, value in facts(row.provenance).items():
                found[name, row.trial.ranks][side].add(" ".join(value.split()))
    merged: dict[str, Sides] = defaultdict(lambda: (set(), set()))
    for (name, _), sides in found.items():
        old, new = _comparable_facts(name, sides)
        if name not in PATHS and (len(old | new) > 1 or not (old and new)):
            merged[name][0].update(old)
            merged[name][1].update(new)
    yield from merged.items()


def _settings(before: Sequence[Row], after: Sequence[Row]) -> dict[str, Sides]:
    """Return the machine file settings that differ between any of the runs."""
    known = sum(bool(row.machine) for row in before)
    comparable = {
        key: _comparable_settings(key, values)
        for key, values in settings([*before, *after]).items()
    }
    return {
        f"machine file: {key}": (set(values[:known]), set(values[known:]))
        for key, values in comparable.items()
        if len(set(values)) > 1
    }


def _inputs(before: Sequence[Row], after: Sequence[Row]) -> dict[str, Sides]:
    """Return the content hashes of input files, where the two sides differ."""
    differences = {}
    for key in INPUT_KEYS:
        old, new = (
            {str(row.trial.factors[key]) for row in rows if key in row.trial.factors}
            for rows in (before, after)
        )
        if old != new:
            differences[f"hash of {key}"] = old, new
    return differences


def _comparable_facts(name: str, sides: Sides) -> Sides:
    """Return the published form of all values if an archive withholds part of one."""
    if not any(WITHHELD in value for side in sides for value in side):
        return sides
    old, new = (
        {DEFAULT_POLICY.provenance_facts({name: value})[name] for value in side}
        for side in sides
    )
    return old, new


def _comparable_settings(key: str, values: list[str]) -> list[str]:
    """Return the published form of all values if an archive withholds part of one."""
    if not any(WITHHELD in value for value in values):
        return values
    return [
        value if value == UNSET else DEFAULT_POLICY.machine_setting(key, value)
        for value in values
    ]


def _shown(sides: Sides) -> list[str]:
    """Return both cells, truncated unless that would make them identical."""
    whole = [" and ".join(sorted(values)) or NONE for values in sides]
    cut = [text if len(text) <= LONGEST else f"{text[:LONGEST]}..." for text in whole]
    return whole if cut[0] == cut[1] else cut


def _when(rows: Sequence[Row]) -> str:
    """Return the range of start times: "2026-12-23T18:28 to 2026-12-23T18:30"."""
    times = sorted({began(row)[:MINUTES] for row in rows} - {""})
    return " to ".join(dict.fromkeys((times[0], times[-1]))) if times else NONE

"""Differences in provenance, machine settings and inputs between two sets of runs."""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import product
from statistics import median_high

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.analysis.diagnosis.rings import measure_links
from dsgd_bench.analysis.metrics.run_record import RunMetrics, start_time
from dsgd_bench.host.provenance import UNSET
from dsgd_bench.host.public_variables import publish_swept_variable, publish_variable
from dsgd_bench.io.redaction import WITHHELD
from dsgd_bench.report.provenance import (
    flatten_provenance,
    machine_settings,
    tuning_variables,
)
from dsgd_bench.report.tables.numbers import MISSING, format_si
from dsgd_bench.report.tables.table import ReportColumn, ReportTable
from dsgd_bench.spec.input_file import INPUT_KEYS
from dsgd_bench.tools.bundles.host_numbers import NUMBERED_HOST
from dsgd_bench.tools.bundles.publishing import DEFAULT_POLICY
from dsgd_bench.tools.history.regressions import config_key

IGNORED_PATH_KEYS = ("libmpi_path", "software.libmpi")
"""Provenance keys that are ignored because they depend on the installation path."""

HOST_KEYS = ("hosts", "host.name")
"""Provenance keys that are ignored if hosts are numbered: a number identifies none."""

MAX_CELL_LENGTH = 40
"""Length to which values are truncated, unless that makes them look identical."""

TIMESTAMP_LENGTH = len("2026-12-23T18:28")
"""Length of a timestamp truncated to minutes."""

MAX_SEARCHED_CONFIGS = 100
"""Maximum number of configurations per side searched for the most similar pair."""

MAX_LISTED_SETTINGS = 4
"""Maximum number of settings that a message lists; the rest are counted."""

MIN_RATE_RATIO = 1.1
"""Ratio of two measured link rates up to which they count as equal."""

ValueSets = tuple[set[str], set[str]]
"""The sets of values of one property, before and after."""


def differences_table(
    names: tuple[str, str],
    before: Sequence[RunMetrics],
    after: Sequence[RunMetrics],
    settings: Mapping[str, ValueSets] | None = None,
) -> ReportTable:
    """Return a table of when both sets were run and how their environments differ.

    A cell lists several values if the runs of that set differ among themselves.
    """
    cells: list[tuple[str, ...]] = [
        ("results", *names),
        ("started", _time_range(before), _time_range(after)),
    ]
    differences = {**(settings or {}), **find_differences(before, after)}
    for name, sides in differences.items():
        full = [" and ".join(sorted(values)) or MISSING for values in sides]
        truncated = [
            text if len(text) <= MAX_CELL_LENGTH else f"{text[:MAX_CELL_LENGTH]}..."
            for text in full
        ]
        # Truncation must not make the two cells identical.
        cells.append((name, *(full if truncated[0] == truncated[1] else truncated)))
    columns = (
        ReportColumn("environment", "", str, left=True),
        ReportColumn("before", "", str, left=True),
        ReportColumn("after", "", str, left=True),
    )
    return ReportTable(columns, tuple(cells))


def find_differences(
    before: Sequence[RunMetrics], after: Sequence[RunMetrics]
) -> dict[str, ValueSets]:
    """Return how the placement, provenance, machine settings and inputs differ."""
    return (
        _placement_differences(before, after)
        | _link_differences(before, after)
        | dict(sorted(_provenance_differences(before, after)))
        | _variable_differences(before, after)
        | _machine_differences(before, after)
        | _input_differences(before, after)
    )


def describe_closest_configs(
    before: Sequence[RunGroup], after: Sequence[RunGroup]
) -> str:
    """Describe how the most similar configurations of two sets of runs differ."""
    first, second = min(
        product(before[:MAX_SEARCHED_CONFIGS], after[:MAX_SEARCHED_CONFIGS]),
        key=lambda pair: len(_settings_of(pair[0]) ^ _settings_of(pair[1])),
    )
    if first.first.fabric != second.first.fabric:
        return "one was measured and the other simulated"
    old, new = first.first.trial.factors, second.first.trial.factors
    names = [name for name in {*old, *new} if old.get(name) != new.get(name)]
    parts = [
        f"{name} is {_format_setting(old.get(name))} "
        f"vs. {_format_setting(new.get(name))}"
        for name in sorted(names, key=lambda name: (not name.endswith("kind"), name))
    ]
    omitted = (
        [f"and {len(parts) - MAX_LISTED_SETTINGS} more differ"]
        if len(parts) > MAX_LISTED_SETTINGS
        else []
    )
    return ", ".join([*parts[:MAX_LISTED_SETTINGS], *omitted])


def _settings_of(group: RunGroup) -> frozenset[tuple[str, object]]:
    run = group.first
    return frozenset({**run.trial.factors, "": run.fabric}.items())


def _format_setting(value: object) -> str:
    return "unset" if value is None else labels.format_short(value)


def _provenance_differences(
    before: Sequence[RunMetrics], after: Sequence[RunMetrics]
) -> Iterator[tuple[str, ValueSets]]:
    """Yield the provenance values that differ among runs with the same rank count.

    Rank counts are compared separately, because more ranks may need more hosts. An
    earlier run goes by the ranks of the later runs that it is compared with.
    """
    ranks = {config_key(run): run.trial.ranks for run in after}
    by_rank_count: dict[tuple[str, int], ValueSets] = defaultdict(
        lambda: (set(), set())
    )
    for side, runs in enumerate((before, after)):
        for run in runs:
            size = ranks.get(config_key(run), run.trial.ranks)
            for name, value in flatten_provenance(run.provenance).items():
                by_rank_count[name, size][side].add(" ".join(value.split()))
    merged: dict[str, ValueSets] = defaultdict(lambda: (set(), set()))
    for (name, _), sides in by_rank_count.items():
        old, new = _comparable_facts(name, sides)
        if name in HOST_KEYS and any(map(NUMBERED_HOST.match, old | new)):
            continue
        if name not in IGNORED_PATH_KEYS and (len(old | new) > 1 or not (old and new)):
            merged[name][0].update(old)
            merged[name][1].update(new)
    yield from merged.items()


def _placement_differences(
    before: Sequence[RunMetrics], after: Sequence[RunMetrics]
) -> dict[str, ValueSets]:
    old, new = (
        {f"{x.trial.ranks / x.trial.nodes:.4g}" for x in runs if x.trial.nodes}
        for runs in (before, after)
    )
    differences = {"ranks per node": (old, new)} if old and new and old != new else {}
    old, new = (
        {str(x.trial.nodes) for x in runs if x.trial.nodes} for runs in (before, after)
    )
    if old and new and old.isdisjoint(new):
        differences["nodes"] = old, new
    return differences


def _link_differences(
    before: Sequence[RunMetrics], after: Sequence[RunMetrics]
) -> dict[str, ValueSets]:
    """Return the median and the slowest measured link, if they differ clearly."""
    old, new = (list(measure_links(runs).values()) for runs in (before, after))
    summaries: dict[str, Callable[[list[float]], float]] = {
        "link rate per rank": median_high,
        "slowest link": min,
    }
    rates = {name: (f(old), f(new)) for name, f in summaries.items() if old and new}
    return {
        name: ({format_si(first, "bit/s")}, {format_si(second, "bit/s")})
        for name, (first, second) in rates.items()
        if max(first, second) > MIN_RATE_RATIO * min(first, second)
    }


def _variable_differences(
    before: Sequence[RunMetrics], after: Sequence[RunMetrics]
) -> dict[str, ValueSets]:
    """Return the tuning variables that differ, if both sides have recorded theirs."""
    sides = [
        [each for each in map(tuning_variables, runs) if each is not None]
        for runs in (before, after)
    ]
    differences = {}
    for name in sorted({name for side in sides for each in side for name in each}):
        old, new = ({each.get(name, UNSET) for each in side} for side in sides)
        # Archives up to 0.15.0 have every variable in the form of a swept one.
        publish = publish_variable if WITHHELD in old | new else publish_swept_variable
        published = [{publish(name, x) for x in each} for each in (old, new)]
        if old and new and published[0] != published[1]:
            differences[name] = old, new
    return differences


def _machine_differences(
    before: Sequence[RunMetrics], after: Sequence[RunMetrics]
) -> dict[str, ValueSets]:
    """Return the machine file settings that differ between any of the runs."""
    before_count = sum(bool(run.machine) for run in before)
    comparable = {
        key: _comparable_settings(key, values)
        for key, values in machine_settings([*before, *after]).items()
    }
    return {
        f"machine file: {key}": (set(values[:before_count]), set(values[before_count:]))
        for key, values in comparable.items()
        if len(set(values)) > 1
    }


def _input_differences(
    before: Sequence[RunMetrics], after: Sequence[RunMetrics]
) -> dict[str, ValueSets]:
    """Return the content hashes of input files, where the two sides differ."""
    differences = {}
    for key in INPUT_KEYS:
        old, new = (
            {str(run.trial.factors[key]) for run in runs if key in run.trial.factors}
            for runs in (before, after)
        )
        if old != new:
            differences[f"hash of {key}"] = old, new
    return differences


def _comparable_facts(name: str, sides: ValueSets) -> ValueSets:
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


def _time_range(runs: Sequence[RunMetrics]) -> str:
    """Return the range of start times: "2026-12-23T18:28 to 2026-12-23T18:30"."""
    times = sorted({start_time(run)[:TIMESTAMP_LENGTH] for run in runs} - {""})
    return " to ".join(dict.fromkeys((times[0], times[-1]))) if times else MISSING

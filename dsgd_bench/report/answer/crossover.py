"""The crossover of a scan: the values of one setting at which a rival wins."""

from collections.abc import Callable, Hashable, Sequence
from typing import NamedTuple

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import DISTURBANCE_PREFIXES, LABEL_PREFIXES
from dsgd_bench.analysis.display_names import read_slow_links
from dsgd_bench.analysis.metrics.run_record import TrialInfo
from dsgd_bench.analysis.size_sweeps import list_condition_keys
from dsgd_bench.io.phrases import join_names, pluralize
from dsgd_bench.report.answer.grid import Column, read_mean_delay
from dsgd_bench.report.answer.result_lines import format_ratio, name_baseline
from dsgd_bench.report.tables.numbers import TIMES, format_si
from dsgd_bench.spec.own_batch import list_replaced_keys

LINK_PREFIXES = ("network.name", "network.inter_node.", "slowdown.links.bandwidth")
"""Prefixes of the settings in which the conditions of a scan of link rates differ."""

MIN_VALUES = 3
"""Number of values from which a scan without a win is stated among other conditions."""


class Axis(NamedTuple):
    """A scanned quantity; `read` gives 0 for a trial without it.

    `keys` are the settings that vary with it, and `origin` its undisturbed value.
    """

    name: str
    keys: tuple[str, ...]
    read: Callable[[TrialInfo], float]
    format: Callable[[float], str]
    origin: float | None = None


class Point(NamedTuple):
    """A value of a scan in words, and its column."""

    label: str
    column: Column


def read_link_rate(trial: TrialInfo) -> float:
    """Return the lower of the throttled and the simulated bit/s; 0 if there is none."""
    simulated = trial.factors.get("network.inter_node.bandwidth")
    rates = filter(None, (read_slow_links(trial).bandwidth, simulated))
    return float(min(rates, default=0.0))


def _read_factor(trial: TrialInfo) -> float:
    is_straggler = trial.slow and not read_mean_delay(trial)
    return float(trial.factors.get("slowdown.factor", 0.0)) if is_straggler else 0.0


AXES = (
    Axis("link rates", LINK_PREFIXES, read_link_rate, lambda x: format_si(x, "bit/s")),
    Axis(
        "straggler factors",
        ("slowdown.factor",),
        _read_factor,
        lambda x: f"{x:g}{TIMES}",
        1.0,
    ),
    Axis(
        "mean delays",
        ("slowdown.factor", "slowdown.alpha"),
        read_mean_delay,
        lambda x: f"{100 * x:.0f} %" if x >= 0.1 else f"{100 * x:.2g} %",
        0.0,
    ),
)


def list_size_scans(columns: Sequence[Column]) -> list[list[Column]]:
    """Return the sizes of the only condition, or of each in which a rival leads."""
    conditions: dict[str, list[Column]] = {}
    for column in columns:
        conditions.setdefault(column.condition, []).append(column)
    scans = []
    for sizes in conditions.values():
        has_lead = any(
            x.verdict.beats_all_reduce or x.verdict.result.rival_leads for x in sizes
        )
        if len(sizes) > 1 and (has_lead or len(conditions) == 1):
            scans.append(sizes)
    return scans


def describe_scans(columns: Sequence[Column], shown: Sequence[Column]) -> str:
    """Return a sentence for each scan of the `shown` conditions, or of the sizes."""
    compared = [column for column in shown if column.verdict.result.is_over_all_reduce]
    if not compared:
        return ""
    sentences = []
    for axis in AXES:
        for scan in _find_scans(axis, shown):
            slowed = [x.column for x in scan if x.column.trial.slowdown != "none"]
            is_all = len(slowed) == sum(x.trial.slowdown != "none" for x in shown)
            if is_all or len(slowed) >= MIN_VALUES or any(map(_rival_wins, slowed)):
                prefix = f"at {axis.name} of"
                sentences.append(_describe_scan(prefix, scan, _name_shared(slowed)))
    for sizes in list_size_scans(columns):
        scan = [Point(pluralize(x.size, x.unit), x) for x in sizes]
        sentences.append(_describe_scan("on", scan, sizes[0].phrase))
    if not sentences and not any(map(_rival_wins, columns)):
        sizes = sorted(columns, key=lambda column: column.size)
        small, large = sizes[0], sizes[-1]
        if small.size < large.size:
            span = f"{small.size} to {large.size} {large.unit}s"
            return f"No rival wins significantly on {span}."
    return " ".join(sentences)


def _find_scans(axis: Axis, columns: Sequence[Column]) -> list[list[Point]]:
    """Return the series of columns that differ only along an axis, ascending."""
    trials = []
    for column in columns:
        own = [config.trial for config in column.verdict.configs]
        trials.append(min(own, key=lambda x: len(list_replaced_keys(x.factors))))
    keys = list_condition_keys(
        trials, (*LABEL_PREFIXES, labels.CONDITION_KEY, *axis.keys)
    )
    series: dict[tuple[Hashable, Hashable], dict[float, Column]] = {}
    undisturbed: dict[Hashable, Column] = {}
    for column, trial in zip(columns, trials, strict=True):
        case: Hashable = column.size, tuple(map(trial.factors.get, keys))
        disturbance = frozenset(
            (key, value)
            for key, value in trial.factors.items()
            if key.startswith(DISTURBANCE_PREFIXES)
            and not key.startswith((*axis.keys, labels.RECOVERY_KEY))
        )
        if value := axis.read(trial):
            series.setdefault((case, disturbance), {})[value] = column
        elif trial.slowdown == "none":
            undisturbed[case] = column
    scans = []
    for (case, _), by_value in series.items():
        if len(by_value) < 2:
            continue
        if axis.origin is not None and case in undisturbed:
            by_value[axis.origin] = undisturbed[case]
        scans.append([Point(axis.format(x), by_value[x]) for x in sorted(by_value)])
    return scans


def _name_shared(columns: Sequence[Column]) -> str:
    """Return the parts of their names that all columns have."""
    names = [column.phrase.split(", ") for column in columns] or [[]]
    return ", ".join(
        x for x in names[0] if len(names) > 1 and all(x in y for y in names)
    )


def _rival_wins(column: Column) -> bool:
    return bool(column.verdict.result.winner) and column.verdict.result.rival_leads


def _describe_scan(prefix: str, scan: Sequence[Point], condition: str) -> str:
    """Return where a rival wins significantly, and where all-reduce does.

    `prefix` precedes the first value, and its first word any further ones.
    """
    won: list[Point] = []
    ahead: list[Point] = []
    lost: list[Point] = []
    for point in scan:
        result = point.column.verdict.result
        if result.rival_leads:
            (won if result.winner else ahead).append(point)
        elif result.winner and result.is_over_all_reduce:
            lost.append(point)
    if won:
        text = _describe_wins(prefix, scan, won)
    else:
        subject = "no rival" if condition else "No rival"
        span = f"{scan[0].label} to {scan[-1].label}"
        text = f"{subject} wins significantly {prefix} {span}"
    for points, words in (ahead, "a rival is ahead"), (lost, "all-reduce wins"):
        if points:
            values = join_names([point.label for point in points])
            text += f"; {words} {prefix.split(maxsplit=1)[0]} {values}"
    return f"With {condition}, {text}." if condition else f"{text}."


def _describe_wins(prefix: str, scan: Sequence[Point], won: Sequence[Point]) -> str:
    """Return the last win and the next value, or all values if they alternate."""
    wins = [_rival_wins(point.column) for point in scan]
    others = [point for point in scan if not _rival_wins(point.column)]
    rivals = {row.name for x in won if (row := x.column.verdict.result.rival)}
    named, direction = won, ""
    if others and all(wins[: len(won)]):
        named, others, direction = won[-1:], others[:1], " and below"
    elif others and all(wins[-len(won) :]):
        named, others, direction = won[:1], others[-1:], " and above"

    values = []
    for label, column in named:
        result = column.verdict.result
        is_known = result.speedup and not result.is_bound
        values.append(
            f"{label} ({format_ratio(result.speedup or 0)}{TIMES})"
            if is_known
            else label
        )
    names = join_names(sorted(rivals), "or")
    baseline = name_baseline([point.column for point in won])
    text = f"{names} beats the {baseline} {prefix} {join_names(values)}"
    if not others:
        return f"{text}, so any crossover is outside this range"
    is_open = any((x.column.verdict.result.speedup or 0) > 1 for x in others)
    rest = join_names([point.label for point in others], "or")
    return (
        f"{text}{direction if len(won) > 1 else ''}, but not"
        f" {'significantly ' if is_open else ''}{prefix.split(maxsplit=1)[0]} {rest}"
    )

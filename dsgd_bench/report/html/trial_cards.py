"""Per-trial cards of the HTML page: outcome, details and commands to reproduce."""

import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from dsgd_bench.analysis import legacy_runs
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.metrics.run_record import RunMetrics, StalenessMetrics
from dsgd_bench.analysis.verification.results import TrialVerification
from dsgd_bench.config import to_toml
from dsgd_bench.report.figures import heat_map
from dsgd_bench.report.study import Study
from dsgd_bench.report.tables import verification
from dsgd_bench.report.tables.numbers import number

BARS = 50
"""Maximum number of staleness histogram bins; a wider range gets wider bins."""
LOWEST = 0.02
"""Minimum height of a non-empty bin relative to the tallest, to keep it visible."""

RULES = {
    "all-workers": "all workers held the model that met the target",
    "server": "the parameter server held the model that met the target",
    "all-reduce": "the average model met the target, and a final all-reduce formed it",
    "median-worker": "the median worker's own model met the target",
    "free-average": "the average model met the target; the time to form it is excluded",
}
"""Description of each rule of the time to target."""

LEGACY = (
    "earlier (legacy) definition: the first evaluation point at the target, with the"
    " average model formed for free and possibly from later models. It is not"
    " comparable with current times; run the trial again with the first command below."
)


@dataclass(frozen=True)
class Card:
    """The values displayed for one trial.

    Attributes
    ----------
    point : int
        Zero-based index of the trial's configuration in `Study.lines`.
    id, name, outcome : str
        The trial id, a readable label, and a description of how the trial ended.
    settings : str
        The trial's settings, formatted as a study file.
    commands : str
        Commands that rerun the trial and export its timeline; empty without a trace.
    until : str
        Time at which the last worker finished, in seconds; empty if no step was taken.
    blocked : str
        Data URI of the heat map of blocked time up to `until`.
    staleness, bars : str
        The range and mean of the staleness as text, and its histogram as an SVG path
        in the unit square; both empty if no staleness was recorded.
    checks : str
        Number of verification checks that pass or fail; empty for an unfinished trial.
    failures : tuple of str
        One message per failed check.
    timing : tuple of (str, str)
        Labels and values that explain the time to target; empty without a target.
    """

    point: int
    id: str
    name: str
    outcome: str
    settings: str
    commands: str
    until: str
    blocked: str
    staleness: str
    bars: str
    checks: str
    failures: tuple[str, ...]
    timing: tuple[tuple[str, str], ...] = ()


def of(study: Study) -> Iterator[Card]:
    """Yield a card for every trial, ordered by configuration."""
    verified = {each.trial_id: each for each in study.verified}
    for point, line in enumerate(study.lines):
        for row in line.group.rows:
            name, blocked = row.trial.id, row.times.blocked_map
            trace, found = study.traces.get(name), verified.get(name)
            drawn = blocked.shares.size > 0
            yield Card(
                point=point,
                id=name,
                name=_name(line, row),
                outcome=_outcome(row),
                settings=to_toml.text({**row.trial.factors, "seed": row.trial.seed}),
                commands=_commands(row, trace) if trace else "",
                until=number(blocked.until) if drawn else "",
                blocked=heat_map.address(blocked.shares) if drawn else "",
                staleness=_extent(row.staleness),
                bars=_bars(row.staleness),
                checks=_checks(found) if found else "",
                failures=tuple(map(verification.told, found.failed)) if found else (),
                timing=_timing(row),
            )


def _name(line: ConfigSummary, row: RunMetrics) -> str:
    slowdown = "" if row.trial.slowdown == "none" else row.trial.slowdown
    words = (line.algorithm, line.case, slowdown, f"repeat {row.trial.repeat}")
    return ", ".join(filter(None, words))


def _outcome(row: RunMetrics) -> str:
    outcome = ": ".join(filter(None, (row.status, row.reason)))
    if row.reached:
        outcome = f"reached the target after {number(row.target.seconds)} s"
    return legacy_runs.mark_if_legacy(outcome, [row])


def _timing(row: RunMetrics) -> tuple[tuple[str, str], ...]:
    """Return the time to target and its parts, as labels and values."""
    target = row.target
    if not row.trial.target or not (row.reached or row.quality.curve):
        return ()
    entries = {"Time to target": _seconds(target.seconds, "not reached")}
    if target.legacy:
        entries["Rule"] = LEGACY
    elif target.seconds == 0.0:
        entries["Rule"] = "the initial model already met the target"
    elif target.rule:
        entries["Rule"] = RULES.get(target.rule, target.rule)
    if target.seconds is not None and target.resolution is not None:
        exact = " (the exact step is known)" if target.resolution == 0.0 else ""
        entries["Resolution"] = f"{number(target.resolution)} s{exact}"
    if not target.legacy:
        free = _seconds(target.free_average, "not reached")
        entries["Free average"] = f"{free} (the papers' convention)"
        cost = _seconds(target.all_reduce, "not measured")
        if target.all_reduce is not None:
            charged = target.rule == "all-reduce"
            cost += ", included in the time" if charged else ", not included"
        entries["Final all-reduce"] = cost
    return tuple(entries.items())


def _seconds(value: float | None, otherwise: str) -> str:
    return otherwise if value is None else f"{number(value)} s"


def _commands(row: RunMetrics, trace: Path) -> str:
    verb = "simulate" if row.fabric == "virtual" else "run"
    return "\n".join(
        shlex.join(["dsgd-bench", *words])
        for words in (
            [verb, str(trace), "--results", "again"],
            ["timeline", str(trace)],
        )
    )


def _checks(verified: TrialVerification) -> str:
    count, failed = len(verified.checks), len(verified.failed)
    return f"{failed} of {count} checks fail" if failed else f"{count} checks pass"


def _extent(staleness: StalenessMetrics) -> str:
    if not staleness.counts:
        return ""
    least, most = staleness.counts[0][0], staleness.counts[-1][0]
    return f"{least} to {most}, mean {number(staleness.mean)}"


def _bars(staleness: StalenessMetrics) -> str:
    """Return the staleness histogram as an SVG path, from 0 and scaled to height 1."""
    if not staleness.counts:
        return ""
    values, counts = np.array(staleness.counts).T
    values = np.maximum(values, 0)  # a damaged trace may have negative values
    width = -(-(int(values[-1]) + 1) // BARS)
    heights = np.bincount(values // width, counts) / counts.sum()
    heights = np.maximum(heights / heights.max(), LOWEST * (heights > 0.0))
    step = 1.0 / len(heights)
    return "".join(
        f"M{place * step:.3g} 1v-{height:.2g}h{0.9 * step:.2g}v{height:.2g}z"
        for place, height in enumerate(heights.tolist())
        if height
    )

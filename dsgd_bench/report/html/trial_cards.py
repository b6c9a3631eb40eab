"""Per-trial cards of the HTML page: outcome, details and commands to reproduce."""

import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.metrics.run_record import RunMetrics, StalenessMetrics
from dsgd_bench.analysis.verification.results import TrialVerification
from dsgd_bench.config import to_toml
from dsgd_bench.report.figures import heat_map
from dsgd_bench.report.study import StudyReport
from dsgd_bench.report.tables import verification
from dsgd_bench.report.tables.numbers import format_number

MAX_BINS = 50
"""Maximum number of staleness histogram bins; a wider range gets wider bins."""
MIN_BIN_HEIGHT = 0.02
"""Minimum height of a non-empty bin relative to the tallest, to keep it visible."""

RULE_DESCRIPTIONS = {
    "all-workers": "all workers held the model that met the target",
    "server": "the parameter server held the model that met the target",
    "all-reduce": "the average model met the target, and a final all-reduce formed it",
    "median-worker": "the median worker's own model met the target",
    "free-average": "the average model met the target; the time to form it is excluded",
}
"""Description of each rule of the time to target."""


@dataclass(frozen=True)
class TrialCard:
    """The values displayed for one trial.

    Attributes
    ----------
    config_index : int
        Zero-based index of the trial's configuration in `StudyReport.configs`.
    id, name, outcome : str
        The trial id, a readable label, and a description of how the trial ended.
    settings : str
        The settings of a trial that no command can repeat from its trace; else empty.
    commands : str
        Commands that rerun the trial and export its timeline; empty without a trace.
    until : str
        Time at which the last worker finished, in seconds; empty if no step was taken.
    blocked : str
        Data URI of the heat map of blocked time up to `until`.
    staleness, histogram : str
        The range and mean of the staleness as text, and its histogram as an SVG path
        in the unit square; both empty if no staleness was recorded.
    checks : str
        Number of verification checks that pass or fail; empty for an unfinished trial.
    failures : tuple of str
        One message per failed check.
    timing : tuple of (str, str)
        Labels and values that explain the time to target; empty without a target.
    """

    config_index: int
    id: str
    name: str
    outcome: str
    settings: str
    commands: str
    until: str
    blocked: str
    staleness: str
    histogram: str
    checks: str
    failures: tuple[str, ...]
    timing: tuple[tuple[str, str], ...] = ()


def build_cards(study: StudyReport) -> Iterator[TrialCard]:
    """Yield a card for every trial, ordered by configuration."""
    verified = {trial.trial_id: trial for trial in study.verified}
    for index, config in enumerate(study.configs):
        for run in config.group.runs:
            trial_id, blocked = run.trial.id, run.times.blocked_map
            trace, checked = study.traces.get(trial_id), verified.get(trial_id)
            has_steps = blocked.shares.size > 0
            slowdown = "" if run.trial.slowdown == "none" else run.trial.slowdown
            repeat = f"repeat {run.trial.repeat}"
            name_parts = (config.algorithm, config.case, slowdown, repeat)
            if config.condition_name:
                name_parts = (config.algorithm, config.place, "", repeat)
            outcome = ": ".join(filter(None, (run.status, run.reason)))
            if run.reached:
                seconds = format_number(run.target.seconds)
                outcome = f"reached the target after {seconds} s"
            yield TrialCard(
                config_index=index,
                id=trial_id,
                name=", ".join(filter(None, name_parts)),
                outcome=outcome,
                settings="" if trace and not run.loop else _format_settings(study, run),
                commands=_reproduction_commands(run, trace) if trace else "",
                until=format_number(blocked.until) if has_steps else "",
                blocked=heat_map.to_data_uri(blocked.shares) if has_steps else "",
                staleness=_describe_staleness(run.staleness),
                histogram=_histogram_path(run.staleness),
                checks=_describe_checks(checked) if checked else "",
                failures=tuple(map(verification.format_check, checked.failed))
                if checked
                else (),
                timing=_timing_entries(run),
            )


def _format_settings(study: StudyReport, run: RunMetrics) -> str:
    factors = dict(run.trial.factors)
    if study.is_user_loop:  # no study file describes such a run
        return "\n".join(f"{key} = {value}" for key, value in factors.items())
    for key in "protocol", labels.CONDITION_KEY:  # they are not keys of a study
        factors.pop(key, None)
    return to_toml.format_study({**factors, "seed": run.trial.seed})


def _timing_entries(run: RunMetrics) -> tuple[tuple[str, str], ...]:
    """Return the time to target and its parts, as labels and values."""
    target = run.target
    if not run.trial.target or not (run.reached or run.quality.curve):
        return ()
    entries = {"Time to target": _format_seconds(target.seconds, "not reached")}
    if target.seconds == 0.0:
        entries["Rule"] = "the initial model already met the target"
    elif target.rule:
        entries["Rule"] = RULE_DESCRIPTIONS.get(target.rule, target.rule)
    if target.seconds is not None and target.resolution is not None:
        exact = " (the exact step is known)" if target.resolution == 0.0 else ""
        entries["Resolution"] = f"{format_number(target.resolution)} s{exact}"
    if not target.legacy:
        free = _format_seconds(target.free_average, "not reached")
        entries["Free average"] = f"{free} (the papers' convention)"
        cost = _format_seconds(target.all_reduce, "not measured")
        if target.all_reduce is not None:
            included = target.rule == "all-reduce"
            cost += ", included in the time" if included else ", not included"
        entries["Final all-reduce"] = cost
    return tuple(entries.items())


def _format_seconds(value: float | None, otherwise: str) -> str:
    return otherwise if value is None else f"{format_number(value)} s"


def _reproduction_commands(run: RunMetrics, trace: Path) -> str:
    command = "simulate" if run.fabric == "virtual" else "run"
    return "\n".join(
        shlex.join(["dsgd-bench", *arguments])
        for arguments in (
            *([] if run.loop else [[command, str(trace), "--results", "again"]]),
            ["timeline", str(trace)],
        )
    )


def _describe_checks(verified: TrialVerification) -> str:
    count, failed = len(verified.checks), len(verified.failed)
    return f"{failed} of {count} checks fail" if failed else f"{count} checks pass"


def _describe_staleness(staleness: StalenessMetrics) -> str:
    if not staleness.counts:
        return ""
    smallest, largest = staleness.counts[0][0], staleness.counts[-1][0]
    return f"{smallest} to {largest}, mean {format_number(staleness.mean)}"


def _histogram_path(staleness: StalenessMetrics) -> str:
    """Return the staleness histogram as an SVG path, from 0 and scaled to height 1."""
    if not staleness.counts:
        return ""
    values, counts = np.array(staleness.counts).T
    values = np.maximum(values, 0)  # a damaged trace may have negative values
    width = -(-(int(values[-1]) + 1) // MAX_BINS)
    heights = np.bincount(values // width, counts) / counts.sum()
    heights = np.maximum(heights / heights.max(), MIN_BIN_HEIGHT * (heights > 0.0))
    step = 1.0 / len(heights)
    return "".join(
        f"M{index * step:.3g} 1v-{height:.2g}h{0.9 * step:.2g}v{height:.2g}z"
        for index, height in enumerate(heights.tolist())
        if height
    )

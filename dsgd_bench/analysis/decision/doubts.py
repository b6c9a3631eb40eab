"""The reasons why a condition has no winner, or one that cannot be relied on."""

from collections.abc import Collection, Mapping, Sequence
from enum import Enum, auto
from math import inf
from statistics import median
from typing import NamedTuple

from dsgd_bench.algorithms import BASELINE
from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import LABEL_PREFIXES, ConfigSummary
from dsgd_bench.analysis.display_names import name_kind, name_label
from dsgd_bench.analysis.legacy_runs import has_legacy
from dsgd_bench.analysis.metrics.disturbance import DISTURBED, Disturbance
from dsgd_bench.analysis.metrics.run_record import (
    RunMetrics,
    TrialInfo,
    undisturbed_fraction,
)
from dsgd_bench.analysis.probe_checks import ProbeFault
from dsgd_bench.analysis.unlike_jobs import find_slower_jobs
from dsgd_bench.analysis.winners import list_contenders, median_seconds
from dsgd_bench.spec.own_batch import list_replaced_keys
from dsgd_bench.spec.tuning import TOLERANCE

ProbeFaults = Mapping[str, Sequence[ProbeFault]]
"""The faults of the probes that have chosen a trial's form, by the trial's id."""


class NoWinner(Enum):
    """The reasons why a condition has no ranking."""

    UNSTABLE = auto()
    ONLY_CONTROL = auto()
    UNEXERCISED = auto()
    FAILED = auto()
    UNREADABLE = auto()
    UNLIKE_JOBS = auto()
    MET_AT_START = auto()
    UNTIMED = auto()
    MISSED = auto()


class DoubtKind(Enum):
    """The reasons not to rely on a ranking; a value has a field for the rows' names."""

    DISTURBED = DISTURBED
    INVALID = "runs of {} fail verification"
    FAULTY_PROBES = "faulty probes chose the form of {}"
    FAILED = "trials of {} failed"
    ABSENT = "trials of {} are missing"
    DIVERGED = "{} diverged at an untuned learning rate"
    UNSTABLE = "runs of {} diverged"
    REVISED = "{} was faster with its earlier settings"
    LEGACY = "the times use the legacy definition, which is biased"


class Doubt(NamedTuple):
    """A reason not to rely on a ranking, and the rows that it concerns."""

    kind: DoubtKind
    names: tuple[str, ...] = ()
    disturbance: Disturbance | None = None


class UnresolvedRival(NamedTuple):
    """An algorithm whose time is unknown, and over which no lead can be claimed."""

    name: str
    reason: DoubtKind
    is_all_reduce: bool


def find_no_winner(configs: Sequence[ConfigSummary]) -> NoWinner | None:
    """Return why a sorted condition has no winner, or None if it has one."""
    contenders = list_contenders(configs)
    runs = [run for config in contenders for run in config.group.runs]
    seconds = median_seconds(contenders[0]) if contenders else inf
    if seconds == inf and any(x.is_unstable and not x.is_control for x in configs):
        return NoWinner.UNSTABLE
    if not contenders:
        has_only_control = all(config.is_control for config in configs)
        return NoWinner.ONLY_CONTROL if has_only_control else NoWinner.UNEXERCISED
    if not any(config.has_result for config in contenders):
        has_crashed = any(run.status == "crashed" for run in runs)
        return NoWinner.FAILED if has_crashed else NoWinner.UNREADABLE
    if len(contenders) > 1 and find_slower_jobs(runs):
        return NoWinner.UNLIKE_JOBS
    if not contenders[0].trial.target:
        return NoWinner.UNTIMED if seconds == inf else None
    return {0.0: NoWinner.MET_AT_START, inf: NoWinner.MISSED}.get(seconds)


def find_doubts(
    configs: Sequence[ConfigSummary],
    no_winner: NoWinner | None,
    invalid: Collection[str],
    unresolved: Sequence[UnresolvedRival],
    probe_faults: ProbeFaults,
) -> tuple[Doubt, ...]:
    """Return the doubts of a sorted condition; see `ranking.decide_conditions`."""
    ranked = [config for config in list_contenders(configs) if config.has_result]
    rivals = ranked if no_winner else [x for x in ranked if x.name != ranked[0].name]
    seconds = median_seconds(ranked[0]) if ranked else inf
    doubts = (
        [] if no_winner is NoWinner.UNLIKE_JOBS else _find_disturbed(rivals, seconds)
    )

    names: dict[DoubtKind, list[str]] = {}
    for config in configs:
        if any(run.trial.id in invalid for run in config.group.runs):
            names.setdefault(DoubtKind.INVALID, []).append(config.name)
    if no_winner is None:
        for config in rivals:
            if _may_have_faster_form(config, probe_faults, seconds):
                names.setdefault(DoubtKind.FAULTY_PROBES, []).append(config.name)
        for rival in unresolved:
            names.setdefault(rival.reason, []).append(rival.name)
        if has_legacy([run for config in configs for run in config.group.runs]):
            names[DoubtKind.LEGACY] = []
    doubts += [Doubt(kind, tuple(dict.fromkeys(own))) for kind, own in names.items()]
    return tuple(doubts)


def _find_disturbed(rivals: Sequence[ConfigSummary], seconds: float) -> list[Doubt]:
    """Return the most disturbed rival that might beat `seconds` on a quiet machine."""
    suspects = []
    for config in rivals:
        if median(map(_undisturbed_seconds, config.compared.runs)) < seconds:
            found = filter(None, (run.times.disturbance for run in config.group.runs))
            suspects += [(disturbance, config.algorithm) for disturbance in found]
    if not suspects:
        return []
    disturbance, name = max(suspects, key=lambda suspect: suspect[0].worst_rank)
    return [Doubt(DoubtKind.DISTURBED, (name,), disturbance)]


def _undisturbed_seconds(run: RunMetrics) -> float:
    """Return a low estimate of the ranked time, had no rank lost any CPU time."""
    disturbance = run.times.disturbance
    seconds = run.target.seconds if run.trial.target else run.times.per_epoch
    if seconds is None and disturbance and run.status == "exhausted":
        # With more steps in its time budget, the run might have met the target.
        seconds = run.trial.factors.get("budget.seconds")
    if seconds is None or run.status == "diverged":
        return inf
    return seconds * undisturbed_fraction(run)


def _may_have_faster_form(
    config: ConfigSummary, faults: ProbeFaults, seconds: float
) -> bool:
    """Return whether sound probes might have chosen a form that beats `seconds`."""
    fractions = [fault.time_fraction for fault in list_faults(config, faults)]
    if not fractions:
        return False
    return min(fractions) == 0.0 or min(fractions) * median_seconds(config) < seconds


def list_faults(config: ConfigSummary, faults: ProbeFaults) -> list[ProbeFault]:
    """Return the faults of the probes that have chosen a configuration's form."""
    runs = config.group.runs
    return [fault for run in runs for fault in faults.get(run.trial.id, ())]


def find_unresolved(
    configs: Sequence[ConfigSummary],
    absent: Sequence[TrialInfo],
    revised: Sequence[ConfigSummary] = (),
) -> list[UnresolvedRival]:
    """Return those of a sorted condition; see `ranking.decide_conditions`."""
    contenders = [config for config in configs if not config.is_control]
    stable = {x.trial.algorithm for x in contenders if not x.group.statuses["diverged"]}
    best_all_reduce = next((x for x in contenders if x.trial.is_all_reduce), None)
    rivals = []
    for config in contenders:
        trial = config.trial
        if not config.has_result:
            rivals.append(
                UnresolvedRival(config.name, DoubtKind.FAILED, trial.is_all_reduce)
            )
        elif trial.algorithm not in stable and not trial.tuning:
            rivals.append(
                UnresolvedRival(config.name, DoubtKind.DIVERGED, trial.is_all_reduce)
            )
        elif config is best_all_reduce and config.is_unstable:
            rivals.append(
                UnresolvedRival(config.name, DoubtKind.UNSTABLE, is_all_reduce=True)
            )
    if best_all_reduce and best_all_reduce is not contenders[0]:
        rivals += [
            UnresolvedRival(name_kind(BASELINE), DoubtKind.REVISED, is_all_reduce=True)
            for config in revised
            if _is_faster_baseline(config, best_all_reduce)
        ]

    names = {config.trial.label: config.name for config in configs}
    listed = {run.trial.id for config in configs for run in config.group.runs}
    for trial in absent:
        if trial.id in listed or (trial.facts and trial.facts.control):
            continue
        if _share_condition(trial, configs[0].trial):
            name = names.get(trial.label) or name_label(trial.label)
            rivals.append(UnresolvedRival(name, DoubtKind.ABSENT, trial.is_all_reduce))
    return list(dict.fromkeys(rivals))


def _is_faster_baseline(earlier: ConfigSummary, current: ConfigSummary) -> bool:
    return (
        earlier.trial.is_all_reduce
        and _share_condition(earlier.trial, current.trial)
        and (1 + TOLERANCE) * median_seconds(earlier) < median_seconds(current)
    )


def _share_condition(first: TrialInfo, second: TrialInfo) -> bool:
    """Return whether two trials differ only in settings that belong to an algorithm."""
    own: tuple[str, ...] = (*LABEL_PREFIXES, labels.BUDGET_PREFIX)
    own += list_replaced_keys(first.factors) + list_replaced_keys(second.factors)
    # Some settings, such as the links, are known only once a trial has run.
    keys = (first.factors.keys() & second.factors.keys()) | {labels.PARAMETERS_KEY}
    return first.slowdown == second.slowdown and all(
        first.factors.get(key) == second.factors.get(key)
        for key in keys
        if not key.startswith(own)
    )

"""Rivals whose time is unknown, and over which no lead can be claimed."""

from collections.abc import Sequence
from typing import NamedTuple

from dsgd_bench.algorithms import BASELINE
from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import LABEL_PREFIXES, ConfigSummary
from dsgd_bench.analysis.display_names import name_kind, name_label
from dsgd_bench.analysis.metrics.run_record import TrialInfo
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.spec.own_batch import list_replaced_keys
from dsgd_bench.spec.tuning import TOLERANCE

FAILED = "trials of {} failed"
ABSENT = "trials of {} are missing"
DIVERGED = "{} diverged at an untuned learning rate"
UNSTABLE = "runs of {} diverged"
REVISED = "{} was faster with its earlier settings"


class UnresolvedRival(NamedTuple):
    """An algorithm's display name, and the reason as a template for names."""

    name: str
    reason: str
    is_all_reduce: bool


def find_unresolved(
    configs: Sequence[ConfigSummary],
    absent: Sequence[TrialInfo],
    revised: Sequence[ConfigSummary] = (),
) -> list[UnresolvedRival]:
    """Return them for one sorted condition; see `verdict.decide` for the arguments."""
    contenders = [config for config in configs if not config.is_control]
    stable = {x.trial.algorithm for x in contenders if not x.group.statuses["diverged"]}
    best_all_reduce = next((x for x in contenders if x.trial.is_all_reduce), None)
    rivals = []
    for config in contenders:
        trial = config.trial
        if not config.has_result:
            rivals.append(UnresolvedRival(config.name, FAILED, trial.is_all_reduce))
        elif trial.algorithm not in stable and not trial.tuning:
            rivals.append(UnresolvedRival(config.name, DIVERGED, trial.is_all_reduce))
        elif config is best_all_reduce and config.is_unstable:
            rivals.append(UnresolvedRival(config.name, UNSTABLE, is_all_reduce=True))
    if best_all_reduce and best_all_reduce is not contenders[0]:
        rivals += [
            UnresolvedRival(name_kind(BASELINE), REVISED, is_all_reduce=True)
            for config in revised
            if _is_faster_baseline(config, best_all_reduce)
        ]

    names = {config.trial.label: config.name for config in configs}
    listed = {run.trial.id for config in configs for run in config.group.rows}
    for trial in absent:
        if trial.id in listed or (trial.facts and trial.facts.control):
            continue
        if _share_condition(trial, configs[0].trial):
            name = names.get(trial.label) or name_label(trial.label)
            rivals.append(UnresolvedRival(name, ABSENT, trial.is_all_reduce))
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

"""Rivals whose time is unknown, and over which no lead can be claimed."""

from collections.abc import Sequence
from typing import NamedTuple

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import LABEL_PREFIXES, ConfigSummary
from dsgd_bench.analysis.display_names import name_label
from dsgd_bench.analysis.metrics.run_record import TrialInfo
from dsgd_bench.spec.own_batch import list_replaced_keys

FAILED = "trials of {} failed"
ABSENT = "trials of {} are missing"
DIVERGED = "{} diverged at an untuned learning rate"
UNSTABLE = "runs of {} diverged"


class UnresolvedRival(NamedTuple):
    """An algorithm's display name, and the reason as a template for names."""

    name: str
    reason: str
    is_all_reduce: bool


def find_unresolved(
    configs: Sequence[ConfigSummary], absent: Sequence[TrialInfo]
) -> list[UnresolvedRival]:
    """Return them for one sorted condition, given the trials without a result."""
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

    names = {config.trial.label: config.name for config in configs}
    listed = {run.trial.id for config in configs for run in config.group.rows}
    for trial in absent:
        if trial.id in listed or (trial.facts and trial.facts.control):
            continue
        if _share_condition(trial, configs[0].trial):
            name = names.get(trial.label) or name_label(trial.label)
            rivals.append(UnresolvedRival(name, ABSENT, trial.is_all_reduce))
    return list(dict.fromkeys(rivals))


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

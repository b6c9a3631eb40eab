"""The row, form, condition and size under which the answer shows a trial.

They follow from the trial's settings. A trial with settings that the definition lacks
gets a row or a condition of its own, under its label.
"""

import re
from collections.abc import Iterable
from typing import NamedTuple

from msgspec import structs

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.job_size import JobSize
from dsgd_bench.analysis.metrics.run_record import TrialInfo
from dsgd_bench.analysis.standard.trial_kinds import find_changes, has_hours
from dsgd_bench.config.standard.benchmark_forms import (
    FIRST_VERSION_FORMS,
    FORMS,
    AlgorithmForm,
    match_form,
    remove_width,
)
from dsgd_bench.spec.trial import SlowdownSpec

UNDISTURBED, SLOW_RANK = "undisturbed", "slow rank"

CONDITIONS = {
    UNDISTURBED: SlowdownSpec(),
    SLOW_RANK: SlowdownSpec(kind="constant", ranks=(0,), factor=3.0, mode="added"),
    "heavy tail": SlowdownSpec(
        kind="heavy-tailed", factor=2.0, alpha=3.0, mode="added"
    ),
}


class Situation(NamedTuple):
    """A condition at one size, which has one verdict."""

    condition: str
    size: JobSize


def find_form(trial: TrialInfo) -> AlgorithmForm:
    """Return the row and the form of a trial."""
    rule = trial.factors.get("algorithm.rule", 1)
    forms = FORMS if has_hours(trial) else FIRST_VERSION_FORMS
    is_halved = find_changes(trial).is_halved
    settings = remove_width(trial.settings) if is_halved else trial.settings
    form = match_form(trial.algorithm, settings, rule, forms)
    if form and labels.OBSOLETE_KEY not in trial.factors:
        form = form.halved() if is_halved else form
        return form.per_node() if trial.ranks_per_worker > 1 else form
    label = trial.label
    if trial.facts and trial.facts.declared_name:
        label = trial.facts.declared_name + label.removeprefix(trial.algorithm)
    if labels.OBSOLETE_KEY in trial.factors:
        label += ", obsolete"
    return AlgorithmForm(label, label, trial.algorithm, trial.settings)


def is_added(form: AlgorithmForm) -> bool:
    """Return whether a form belongs to none of the benchmark's own rows."""
    return all(form.row != own.row for own in FORMS)


def find_situation(trial: TrialInfo, nodes: int) -> Situation:
    """Return the condition of a trial, and the size of the job that it competes for."""
    return Situation(_name_condition(trial), JobSize(nodes, trial.ranks))


def split_condition(condition: str) -> tuple[str, float | None]:
    """Return the defined condition that this one varies, if any, and the factor."""
    if condition in CONDITIONS:
        return condition, CONDITIONS[condition].factor
    found = re.fullmatch(rf"({'|'.join(CONDITIONS)}) ([\d.]+)x", condition)
    return (found[1], float(found[2])) if found else (condition, None)


def sort_conditions(conditions: Iterable[str]) -> list[str]:
    """Return the distinct conditions: the defined ones by factor, then the others."""

    def order(condition: str) -> tuple[int, float, str]:
        family, factor = split_condition(condition)
        padded = re.sub(r"(?<![\d.])\d+", lambda digits: digits[0].zfill(12), condition)
        return [*CONDITIONS, family].index(family), factor or 0.0, padded

    return sorted(set(conditions), key=order)


def _name_condition(trial: TrialInfo) -> str:
    factor = trial.factors.get("slowdown.factor")
    for name, spec in CONDITIONS.items():
        if _has_slowdown(trial, spec):
            return name if factor == spec.factor else f"{name} {factor:.12g}x"
    return trial.slowdown


def _has_slowdown(trial: TrialInfo, spec: SlowdownSpec) -> bool:
    """Return whether a trial has this slowdown, with any factor."""
    own, links = structs.asdict(spec), structs.asdict(spec.links)
    expected = {name: x for name, x in own.items() if name not in ("links", "factor")}
    expected |= {f"links.{name}": x for name, x in links.items()}
    return labels.RECOVERY_KEY not in trial.factors and all(
        trial.factors.get(f"slowdown.{name}") == x for name, x in expected.items()
    )

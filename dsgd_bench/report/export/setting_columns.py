"""The columns of settings in the result tables, by the release that introduced them.

A setting has a column if it varies within the results. A key that was added to a study
file or to an algorithm must not shift the columns that an earlier release wrote for the
same study, so its column follows them.
"""

from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from itertools import chain
from typing import Any

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis import labels
from dsgd_bench.analysis.metrics.run_record import RunMetrics, TrialInfo
from dsgd_bench.analysis.obsolete_runs import ALGORITHM_RULE_KEY
from dsgd_bench.analysis.standard.advice.rows import find_changes
from dsgd_bench.compat import released_settings, renamed_settings
from dsgd_bench.config import study_keys
from dsgd_bench.report import former_names
from dsgd_bench.report.export.fields import FieldHeading, Record
from dsgd_bench.report.export.former_runs import (
    is_written_group,
    list_first_version_runs,
    list_unsearched_runs,
)

LATEST = "latest"
"""Stands for the settings that no release in `released_settings.RELEASES` has."""

APPENDED = "appended"
"""Stands for the settings of written groups that 0.11.0 lacked; they come last."""

OPTIMIZER_COLUMNS = (
    *("optimizer.scaling", "optimizer.lr", "optimizer.momentum", "optimizer.nesterov"),
    *("optimizer.reference_batch", "measure.target.loss"),
)
"""The columns that 0.11.0 added to a sweep of optimizers, by piloting each alone."""


def names_by_release(runs: Iterable[RunMetrics]) -> dict[str, list[str]]:
    """Return the settings that were searched, or differ and have no standard column."""
    runs = list(runs)
    columns = _names_across_optimizers(runs)
    if not any(map(is_written_group, runs)):
        return columns
    names = list(chain.from_iterable(columns.values()))
    columns = _names_across_optimizers(list_unsearched_runs(runs) or runs)
    assigned = {*chain.from_iterable(columns.values())}
    columns[APPENDED] = [name for name in names if name not in assigned]
    return columns


def _names_across_optimizers(runs: Sequence[RunMetrics]) -> dict[str, list[str]]:
    columns = _names_by_release(runs)
    by_optimizer: dict[object, list[TrialInfo]] = {}
    for trial in (run.trial for run in runs if run.trial.origins):
        by_optimizer.setdefault(trial.factors.get("optimizer.kind"), []).append(trial)
    if len(by_optimizer) < 2 or len({run.trial.study for run in runs}) > 1:
        return columns
    if any(run.trial.cell.problem for run in runs):  # they may be from 0.11.0
        moved = set(OPTIMIZER_COLUMNS)
        for trials in by_optimizer.values():
            moved -= set(labels.varying_keys([trial.factors for trial in trials]))
        for release, names in columns.items():
            columns[release] = [name for name in names if name not in moved]
    assigned = {*chain.from_iterable(columns.values())}
    columns[LATEST] += [name for name in OPTIMIZER_COLUMNS if name not in assigned]
    return columns


def _names_by_release(runs: Sequence[RunMetrics]) -> dict[str, list[str]]:
    flat = [run for run in runs if not run.trial.cell.is_per_node]
    usual = [run for run in runs if not run.trial.cell.addition]
    if 0 < len(flat) < len(runs):
        return _names_by_release(flat)  # the group size has a standard column
    if len(usual) in (0, len(runs)):
        return _list_released_names(runs)
    columns = _list_released_names(usual)
    assigned = {*chain.from_iterable(columns.values())}
    names = chain.from_iterable(_list_released_names(runs).values())
    columns[LATEST] += [name for name in names if name not in assigned]
    return columns


def _list_released_names(runs: Sequence[RunMetrics]) -> dict[str, list[str]]:
    planned = _without_variants(list_first_version_runs(runs) or runs)
    columns = _assign_names(planned)
    # The other latest settings were released before this one.
    columns[LATEST] = [x for x in columns[LATEST] if x != labels.ACCUMULATION_KEY]
    if any(run.trial.accumulation > 1 for run in runs):
        columns[LATEST].append(labels.ACCUMULATION_KEY)
    if list(map(id, planned)) != list(map(id, runs)):
        assigned = {*chain.from_iterable(columns.values())}
        names = chain.from_iterable(_assign_names(runs).values())
        columns[LATEST] += [name for name in names if name not in assigned]
    return columns


def _without_variants(runs: Sequence[RunMetrics]) -> Sequence[RunMetrics]:
    """Return the runs without those that confirm 16-bit messages or load balancing."""
    planned = []
    for run in runs:
        changes = find_changes(run.trial)
        if not (changes.is_halved or changes.balances):
            planned.append(run)
        elif run.trial.repeat and not run.trial.random_slowdown:
            return runs  # no such confirmation is repeated, so the study asked for it
    return planned or runs


def _assign_names(runs: Sequence[RunMetrics]) -> dict[str, list[str]]:
    spellings = [former_names.respell(run, former=True) for run in runs], runs
    columns: dict[str, list[str]] = {}
    for release in (*released_settings.RELEASES, LATEST):
        names = []
        for each in spellings:  # the former names were released first
            known = [_known(run.trial.factors, run.trial, release) for run in each]
            names += labels.varying_keys(known, exclude=())
        for trial in (run.trial for run in runs):
            names += _known(trial.tuning.chosen if trial.tuning else {}, trial, release)
        earlier = {name for listed in columns.values() for name in listed}
        columns[release] = [
            name for name in dict.fromkeys(names) if "." in name and name not in earlier
        ]
    return columns


def setting_fields(run: RunMetrics, names: Sequence[str]) -> Record:
    """Return the values of the named settings, with lists converted to text."""
    if not names:
        return {}
    former = former_names.respell(run, former=True)
    values: Mapping[str, Any] = {
        labels.ACCUMULATION_KEY: 1,
        **former.trial.factors,
        **run.trial.factors,
    }
    selected = {name: values.get(name) for name in names}
    return {
        FieldHeading(name): labels.format_value(value)
        if isinstance(value, tuple)
        else value
        for name, value in selected.items()
    }


def _known(values: Mapping[str, Any], trial: TrialInfo, release: str) -> dict[str, Any]:
    """Return a trial's `values` without the keys and rules that a release lacked."""
    if release == LATEST:
        return dict(values)
    kinds = trial.algorithm, str(trial.factors.get("problem.kind"))
    added = _added_keys(release, *kinds)
    known = {key: value for key, value in values.items() if key not in added}
    if ALGORITHM_RULE_KEY in known and trial.algorithm in list(ALGORITHMS):
        released = released_settings.RULES[release].get(trial.algorithm, 1)
        known[ALGORITHM_RULE_KEY] = min(known[ALGORITHM_RULE_KEY], released)
    return known


@cache
def _added_keys(release: str, algorithm: str, problem: str) -> frozenset[str]:
    """Return the keys that built-in components have gained since a release."""
    added = study_keys.all_keys().keys() - released_settings.study_keys(release)
    for section, kind in (("algorithm", algorithm), ("problem", problem)):
        released = released_settings.kind_keys(release, section, kind)
        is_plugin = kind not in list(study_keys.SECTION_REGISTRIES[section])
        if is_plugin or released is not None:  # other kinds' keys say nothing here
            added = {key for key in added if key.rpartition(".")[0] != section}
        if released is not None:
            own = study_keys.section_keys(section, [kind])
            added |= {f"{section}.{name}" for name in own.keys() - released}
    return frozenset({*added, *map(renamed_settings.former_key, added)})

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
from dsgd_bench.report.export.former_rows import list_first_version_rows

LATEST = "latest"
"""Stands for the settings that no release in `released_settings.RELEASES` has."""

OPTIMIZER_COLUMNS = (
    *("optimizer.scaling", "optimizer.lr", "optimizer.momentum", "optimizer.nesterov"),
    *("optimizer.reference_batch", "measure.target.loss"),
)
"""The columns that 0.11.0 added to a sweep of optimizers, by piloting each alone."""


def names_by_release(rows: Iterable[RunMetrics]) -> dict[str, list[str]]:
    """Return the settings that were searched, or differ and have no standard column."""
    rows = list(rows)
    columns = _names_by_release(rows)
    by_optimizer: dict[object, list[TrialInfo]] = {}
    for trial in (row.trial for row in rows if row.trial.origins):
        by_optimizer.setdefault(trial.factors.get("optimizer.kind"), []).append(trial)
    if len(by_optimizer) < 2 or len({row.trial.study for row in rows}) > 1:
        return columns
    if any(row.trial.cell.problem for row in rows):  # they may be from 0.11.0
        moved = set(OPTIMIZER_COLUMNS)
        for trials in by_optimizer.values():
            moved -= set(labels.varying_keys([trial.factors for trial in trials]))
        for release, names in columns.items():
            columns[release] = [name for name in names if name not in moved]
    assigned = {*chain.from_iterable(columns.values())}
    columns[LATEST] += [name for name in OPTIMIZER_COLUMNS if name not in assigned]
    return columns


def _names_by_release(rows: Sequence[RunMetrics]) -> dict[str, list[str]]:
    flat = [row for row in rows if not row.trial.cell.is_per_node]
    usual = [row for row in rows if not row.trial.cell.addition]
    if 0 < len(flat) < len(rows):
        return _names_by_release(flat)  # the group size has a standard column
    if len(usual) in (0, len(rows)):
        return _list_released_names(rows)
    columns = _list_released_names(usual)
    assigned = {*chain.from_iterable(columns.values())}
    names = chain.from_iterable(_list_released_names(rows).values())
    columns[LATEST] += [name for name in names if name not in assigned]
    return columns


def _list_released_names(rows: Sequence[RunMetrics]) -> dict[str, list[str]]:
    planned = _without_variants(list_first_version_rows(rows) or rows)
    columns = _assign_names(planned)
    # The other latest settings were released before this one.
    columns[LATEST] = [x for x in columns[LATEST] if x != labels.ACCUMULATION_KEY]
    if any(row.trial.accumulation > 1 for row in rows):
        columns[LATEST].append(labels.ACCUMULATION_KEY)
    if list(map(id, planned)) != list(map(id, rows)):
        assigned = {*chain.from_iterable(columns.values())}
        names = chain.from_iterable(_assign_names(rows).values())
        columns[LATEST] += [name for name in names if name not in assigned]
    return columns


def _without_variants(rows: Sequence[RunMetrics]) -> Sequence[RunMetrics]:
    """Return the runs without those that confirm 16-bit messages or load balancing."""
    planned = []
    for row in rows:
        changes = find_changes(row.trial)
        if not (changes.is_halved or changes.balances):
            planned.append(row)
        elif row.trial.repeat and not row.trial.random_slowdown:
            return rows  # no such confirmation is repeated, so the study asked for it
    return planned or rows


def _assign_names(rows: Sequence[RunMetrics]) -> dict[str, list[str]]:
    spellings = [former_names.respell(row, former=True) for row in rows], rows
    columns: dict[str, list[str]] = {}
    for release in (*released_settings.RELEASES, LATEST):
        names = []
        for each in spellings:  # the former names were released first
            known = [_known(row.trial.factors, row.trial, release) for row in each]
            names += labels.varying_keys(known, exclude=())
        for trial in (row.trial for row in rows):
            names += _known(trial.tuning.chosen if trial.tuning else {}, trial, release)
        earlier = {name for listed in columns.values() for name in listed}
        columns[release] = [
            name for name in dict.fromkeys(names) if "." in name and name not in earlier
        ]
    return columns


def setting_fields(row: RunMetrics, names: Sequence[str]) -> Record:
    """Return the values of the named settings, with lists converted to text."""
    if not names:
        return {}
    former = former_names.respell(row, former=True)
    values: Mapping[str, Any] = {
        labels.ACCUMULATION_KEY: 1,
        **former.trial.factors,
        **row.trial.factors,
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

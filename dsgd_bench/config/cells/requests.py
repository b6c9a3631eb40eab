"""The check of a study's request against its trials, once after the expansion.

Every algorithm, slowdown, link rate, condition and size that the study or an override
names is a `Subject`. One that no trial has becomes an `Omission`. The sizes and
conditions of a shipped study are only defaults, which nobody has requested.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config import naming, nodes
from dsgd_bench.config.cells.conditions import (
    CONDITIONS,
    LARGE_MESSAGES,
    LARGE_MESSAGES_NAME,
    Excluded,
    read_options,
)
from dsgd_bench.config.overrides import axes
from dsgd_bench.config.shipped import is_shipped_study
from dsgd_bench.config.sweep import Table
from dsgd_bench.io.phrases import join_first, pluralize
from dsgd_bench.spec.cell import Axis, Omission
from dsgd_bench.spec.trial import Study, Trial, format_bit_rate

MAX_LISTED_NAMES = 12

NO_PARTNER = "it needs at least 2 ranks and an algorithm that communicates"
NOT_SELECTED = "--slowdowns or slowdown.kind selects other conditions"
NOT_TUNED = "algorithm.when matches none of its trials"
REPEATED = "its settings are those of another condition"


class Subject(NamedTuple):
    """A value on one axis of a study."""

    axis: Axis
    name: str


@dataclass
class Expansion:
    """The trials that a study's expansion has considered.

    Attributes
    ----------
    has_named_sizes : bool
        See `Study.has_named_sizes`.
    built : list of Trial
        The first trial of each configuration and condition, without its forms.
    impossible : list of (Trial, str)
        Those in a derived condition that cannot run, each with the reason.
    """

    has_named_sizes: bool
    built: list[Trial] = field(default_factory=list)
    impossible: list[Excluded] = field(default_factory=list)


def list_subjects(trial: Trial) -> list[Subject]:
    """Return the values that take effect in a trial."""
    kind, links = trial.algorithm.kind, trial.slowdown.links
    kinds = [kind, trial.cell.row_kind]
    if kind in list(ALGORITHMS):  # a lookup could load a plug-in
        kinds.append(ALGORITHMS[kind].form_of)
    subjects = [Subject("algorithm", name) for name in kinds if name]
    subjects += [name_size(trial.mpi_ranks, "rank"), name_column(trial)]
    if trial.planned_nodes:
        subjects.append(name_size(trial.planned_nodes, "node"))
    if links.bandwidth:
        subjects.append(Subject("link rate", format_bit_rate(links.bandwidth)))
    if trial.cell.table == LARGE_MESSAGES:
        subjects.append(Subject("condition", LARGE_MESSAGES_NAME))
    return subjects


def name_size(size: int, unit: str) -> Subject:
    """Return the subject of a number of ranks or nodes."""
    return Subject("size", pluralize(size, unit))


def name_column(trial: Trial) -> Subject:
    """Return a trial's condition, or else its slowdown."""
    if trial.cell.table:
        name = trial.cell.condition or naming.name_condition(trial)
        return Subject("condition", name)
    name = naming.name_condition(trial) + naming.describe_mean_delay(trial.slowdown)
    return Subject("slowdown", name)


def check(
    study: Study,
    expansion: Expansion,
    written: Table,
    overrides: Table,
    earlier: Sequence[Omission],
) -> Study:
    """Return a study with its omissions.

    The `overrides` have changed its `written` tables. If these are from a study, its
    `earlier` omissions remain, except on an axis that the overrides name anew.
    """
    study = structs.replace(study, has_named_sizes=expansion.has_named_sizes)
    if study.trials[0].benchmark:  # it omits trials while it runs, and reports them
        return study
    kinds = axes.list_named_kinds(overrides)
    renewed = {"algorithm"} if kinds else set()
    if nodes.are_sizes_in(overrides):
        renewed.add("size")
    if overrides.keys() & {axes.AXES, "slowdown", LARGE_MESSAGES, CONDITIONS}:
        renewed |= {"slowdown", "link rate", "condition"}
    omissions = _find_omissions(study, expansion, written, kinds)
    if is_shipped_study(study.path) and not _names_conditions(overrides):
        omissions = [x for x in omissions if x.axis != "condition"]
    omissions += [x for x in earlier if not (x.axis in renewed or x.condition)]
    omissions = remove_fulfilled(omissions, study.trials)
    return structs.replace(study, omissions=tuple(omissions))


def _names_conditions(overrides: Table) -> bool:
    has_table = LARGE_MESSAGES in overrides or CONDITIONS in overrides
    return has_table or "slowdowns" in overrides.get(axes.AXES, {})


def _find_omissions(
    study: Study, expansion: Expansion, written: Table, named_kinds: Collection[str]
) -> list[Omission]:
    reasons: dict[Subject, str] = {}
    for trial, reason in (*expansion.impossible, *study.excluded):
        for subject in list_subjects(trial):
            reasons.setdefault(subject, reason)

    requested: dict[Subject, str] = {}
    if not is_shipped_study(study.path):
        requested |= _list_deselected(written, study.tables)
    requested |= _list_table_values(study, expansion)
    for trial in expansion.built:
        kind = trial.algorithm.kind
        if kind in named_kinds or not _is_companion(kind):
            requested.setdefault(Subject("algorithm", kind), NOT_TUNED)
        if not trial.cell.table and (column := name_column(trial)) in reasons:
            requested.setdefault(column, NOT_TUNED)

    omissions = []
    for subject, default in requested.items():
        omissions.append(Omission(*subject, reasons.get(subject, default)))
    omissions = remove_fulfilled(omissions, study.trials)
    absent = {Subject(omission.axis, omission.name) for omission in omissions}
    for trial, reason in expansion.impossible:
        row = Subject("algorithm", trial.algorithm.kind)
        if absent.isdisjoint(list_subjects(trial)):
            omissions.append(Omission(*row, reason, name_column(trial).name))
    return omissions


def remove_fulfilled(
    omissions: Iterable[Omission], trials: Iterable[Trial]
) -> list[Omission]:
    """Return each omission once, unless one of the trials has its subject."""
    unique = {(x.axis, x.name, x.condition): x for x in omissions}
    for trial in trials if unique else ():
        for condition in "", name_column(trial).name:
            for subject in list_subjects(trial):
                unique.pop((*subject, condition), None)
    return list(unique.values())


def with_omissions(study: Study, subjects: Iterable[Subject], reason: str) -> Study:
    """Return a study that records the `subjects` that none of its trials has."""
    added = [Omission(*subject, reason) for subject in subjects]
    omissions = remove_fulfilled([*added, *study.omissions], study.trials)
    return structs.replace(study, omissions=tuple(omissions))


def describe(omissions: Sequence[Omission]) -> str:
    """Return one sentence that names the omissions and their reasons; "" for none."""
    by_reason: dict[str, list[str]] = {}
    for omission in omissions:
        name = omission.name
        if omission.axis == "condition":
            name = f'the condition "{name}"'
        if omission.condition:
            name += f' in "{omission.condition}"'
        by_reason.setdefault(omission.reason, []).append(name)
    clauses = [
        f"{join_first(names, MAX_LISTED_NAMES)} ({reason})"
        for reason, names in by_reason.items()
    ]
    return f"Requested, but left out: {'; '.join(clauses)}." if clauses else ""


def _is_companion(kind: str) -> bool:
    """Return whether a sweep keeps an algorithm only where a condition needs it."""
    facts = ALGORITHMS[kind] if kind in list(ALGORITHMS) else None
    return bool(facts and (facts.balances or facts.control))


def _list_table_values(study: Study, expansion: Expansion) -> dict[Subject, str]:
    """Return the sizes, rates and conditions, with a reason in case none is known."""
    tables, values = study.tables, {}
    has_own_sizes = study.has_named_sizes or not is_shipped_study(study.path)
    for unit in ("rank", "node") if has_own_sizes else ():
        for size in _list_numbers(tables, "study", f"{unit}s"):
            values[name_size(size, unit)] = NOT_TUNED
    for rate in _list_numbers(tables, "slowdown", "links", "bandwidth"):
        subject = Subject("link rate", format_bit_rate(rate))
        values[subject] = f"the rates of --slowdowns or {LARGE_MESSAGES} replace it"

    derived = {trial.cell.table for trial in expansion.built}
    for name in tables.get(CONDITIONS, {}):
        reason = REPEATED if CONDITIONS in derived else NO_PARTNER
        values[Subject("condition", name)] = reason
    options, reason = read_options(tables), NO_PARTNER
    if options is None:
        reason = f"{LARGE_MESSAGES}.parameters is 0"
    elif LARGE_MESSAGES in derived:
        reason = REPEATED
    for subject in _list_rates(tables):
        values[subject] = reason
    if options and options.has_default:
        if reason == NO_PARTNER and any(trial.ranks > 1 for trial in study.trials):
            reason = "it needs an undisturbed trial, and padding or a throttle"
        values[Subject("condition", LARGE_MESSAGES_NAME)] = reason
    return values


def _list_deselected(written: Table, tables: Table) -> dict[Subject, str]:
    """Return the conditions and rates that the overrides have removed from a study."""
    subjects = _list_rates(written) if LARGE_MESSAGES not in tables else []
    names = written.get(CONDITIONS)
    if isinstance(names, dict):
        subjects += [Subject("condition", name) for name in names]
    return dict.fromkeys(subjects, NOT_SELECTED)


def _list_rates(tables: Table) -> list[Subject]:
    """Return the rates that ``[large_messages]`` lists."""
    table = tables.get(LARGE_MESSAGES)
    if not (isinstance(table, dict) and isinstance(table.get("bandwidth"), list)):
        return []
    rates = _list_numbers(table, "bandwidth")
    return [Subject("link rate", format_bit_rate(rate)) for rate in rates]


def _list_numbers(value: Any, *path: str) -> list[Any]:
    """Return the positive numbers under a path of keys, in all alternative tables."""
    if not path:
        values = value if isinstance(value, list) else [value]
        return [x for x in values if isinstance(x, int | float) and x > 0]
    numbers = []
    for table in value if isinstance(value, list) else [value]:
        if isinstance(table, dict):
            numbers += _list_numbers(table.get(path[0]), *path[1:])
    return numbers

"""The two definitions of time to target, and how their runs are kept apart.

Traces of formats 1 to 8 have the *legacy* definition: the first evaluation point at the
target, of an average that is free and may contain later models. It favors algorithms
whose workers drift apart, so its times are not comparable with *causal* ones.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace

from dsgd_bench.analysis.rows import Row

LEGACY, CAUSAL = "legacy", "causal"

FACTOR = "measure.definition"
"""The pseudo-setting of legacy runs in a study that also has causal ones."""

MARK = "(legacy)"
"""Follows a time to target of the legacy definition in tables."""


def definition(row: Row) -> str | None:
    """Return the definition that a run uses; None without a target or a trace."""
    if row.target.legacy:
        return LEGACY
    if not row.trial.target or row.status in ("crashed", "unreadable"):
        return None
    return CAUSAL


def has_legacy(rows: Iterable[Row]) -> bool:
    """Return whether any run uses the legacy definition."""
    return any(row.target.legacy for row in rows)


def is_mixed(rows: Iterable[Row]) -> bool:
    """Return whether the runs use both definitions."""
    return {LEGACY, CAUSAL} <= set(map(definition, rows))


def marked(text: str, rows: Iterable[Row]) -> str:
    """Return the text of a time to target, with `MARK` if it is of legacy runs."""
    return f"{text} {MARK}" if has_legacy(rows) else text


def separated(rows: Sequence[Row]) -> list[Row]:
    """Return the runs of a study, the legacy ones with `FACTOR` if they are mixed.

    Runs are pooled, compared and ranked only where their settings are equal, so the
    pseudo-setting makes the legacy runs a case of their own everywhere. A failed run
    counts as legacy if all finished runs of its configuration are.
    """
    if not is_mixed(rows):
        return list(rows)
    causal = {row.trial.point for row in rows if definition(row) == CAUSAL}
    only_legacy = {row.trial.point for row in rows if row.target.legacy} - causal
    return [
        _with_factor(row)
        if row.target.legacy or row.trial.point in only_legacy
        else row
        for row in rows
    ]


def _with_factor(row: Row) -> Row:
    factors = {**row.trial.factors, FACTOR: LEGACY}
    return replace(row, trial=replace(row.trial, factors=factors))

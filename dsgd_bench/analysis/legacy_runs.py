"""The legacy and causal definitions of time to target, and separation of their runs.

Trace formats 1 to 8 use the *legacy* definition: the time of the first evaluation point
at which the average model meets the target. Forming that average is not timed, and it
may include later models. This favors algorithms whose workers drift apart, so legacy
times are not comparable with *causal* ones.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace

from dsgd_bench.analysis.metrics.run_record import RunMetrics

LEGACY, CAUSAL = "legacy", "causal"

DEFINITION_KEY = "measure.definition"
"""The pseudo-setting of legacy runs in a study that also has causal ones."""


def target_definition(run: RunMetrics) -> str | None:
    """Return the definition that a run uses; None without a target or a trace."""
    if run.target.legacy:
        return LEGACY
    if not run.trial.target or run.status in ("crashed", "unreadable"):
        return None
    return CAUSAL


def has_legacy(runs: Iterable[RunMetrics]) -> bool:
    """Return whether any run uses the legacy definition of time to target."""
    return any(run.target.legacy for run in runs)


def is_mixed(runs: Iterable[RunMetrics]) -> bool:
    """Return whether the runs mix legacy and current times to target."""
    return {LEGACY, CAUSAL} <= set(map(target_definition, runs))


def lacks_sustained_time(run: RunMetrics) -> bool:
    """Return whether a causal run has only the time of its first crossing."""
    return target_definition(run) == CAUSAL and not run.target.is_sustained


def with_common_crossing(runs: Sequence[RunMetrics]) -> list[RunMetrics]:
    """Read all runs of a study at the first crossing, if some have no other time."""
    if any(map(lacks_sustained_time, runs)):
        return [run.at_first_crossing() for run in runs]
    return list(runs)


def separate_legacy_runs(runs: Sequence[RunMetrics]) -> list[RunMetrics]:
    """Add `DEFINITION_KEY` to a study's legacy runs if both kinds of run occur.

    Runs are pooled, compared and ranked only if their settings are equal, so the
    pseudo-setting makes the legacy runs a separate case everywhere. A failed run
    counts as legacy if all finished runs of its configuration are legacy.
    """
    if not is_mixed(runs):
        return list(runs)
    causal = {run.trial.config_id for run in runs if target_definition(run) == CAUSAL}
    only_legacy = {run.trial.config_id for run in runs if run.target.legacy} - causal
    return [
        _tag_as_legacy(run)
        if run.target.legacy or run.trial.config_id in only_legacy
        else run
        for run in runs
    ]


def _tag_as_legacy(run: RunMetrics) -> RunMetrics:
    factors = {**run.trial.factors, DEFINITION_KEY: LEGACY}
    return replace(run, trial=replace(run.trial, factors=factors))

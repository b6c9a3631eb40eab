"""The kinds of trial in the standard benchmark: predicted, planned and confirming."""

from dsgd_bench.analysis.metrics.run_record import TrialInfo
from dsgd_bench.config.standard.confirming_trials import UNCHANGED, TrialChanges
from dsgd_bench.spec.benchmark import FIRST_MARKED_VERSION


def has_hours(trial: TrialInfo) -> bool:
    """Return whether a trial belongs to a benchmark that ranks by predicted hours."""
    return bool(trial.factors.get("benchmark.version", 0) >= FIRST_MARKED_VERSION)


def find_changes(trial: TrialInfo) -> TrialChanges:
    """Return the differences between a trial and a planned one."""
    if not has_hours(trial):
        return TrialChanges(trial.accumulation)
    slowdown = trial.factors["slowdown.kind"]
    return TrialChanges.find(
        trial.algorithm, trial.settings, slowdown, trial.accumulation
    )


def confirms_advice(trial: TrialInfo) -> bool:
    """Return whether a trial has the changes of a confirming one."""
    return find_changes(trial) != UNCHANGED

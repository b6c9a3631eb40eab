"""Warnings, before a trial runs, about failures that are too rare or too frequent."""

from dsgd_bench.analysis.mechanism import phase_after
from dsgd_bench.config import naming
from dsgd_bench.config.validation.failure_checks import schedule_of
from dsgd_bench.slowdowns.failures import FailureSchedule
from dsgd_bench.spec.trial import Trial
from dsgd_bench.trial import gradient_time


def rate_warning(trial: Trial, epoch_samples: int) -> str:
    """Return a warning if a trial would say nothing about recovery, or ``""``."""
    spec, budget = trial.failures, trial.budget.seconds
    if not spec.is_active or spec.unit == "steps":
        return ""
    schedule = schedule_of(trial)
    if budget and not schedule.has_more_changes(0, budget):
        problem = (
            f"no worker fails within the budget of {budget:g} s"
            f"{' with some seeds' if spec.mean_seconds else ''}: raise "
            "failures.time_compression or study.budget"
        )
    elif spec.mean_seconds and (need := _unmet_need(trial, schedule, epoch_samples)):
        problem = (
            f"a worker fails every {schedule.between_failures:.3g} s on average, but "
            f"{need}"
        )
    else:
        return ""
    return f"{naming.slowdown_label(trial)}: {problem}"


def _unmet_need(trial: Trial, schedule: FailureSchedule, epoch_samples: int) -> str:
    """Describe what outlasts the time between failures, with a remedy, or ``""``."""
    between, reforms = schedule.between_failures, trial.failures.reforms
    recovery = schedule.stall_seconds if reforms else schedule.restart_seconds
    if recovery >= between:
        return (
            f"a {'stall' if reforms else 'restart'} takes {recovery:.3g} s, so the job "
            "hardly trains: check that failures.mean_seconds is in seconds"
        )
    step = gradient_time.mean_seconds(trial.compute)
    remedy = "lower failures.time_compression, or raise failures.mean_seconds"
    if step >= between:
        return f"a step takes {step:.3g} s: {remedy}"
    phase = step and reforms and phase_after(trial, between / step, epoch_samples)
    if phase and phase.key == "algorithm.every":
        name = naming.label(trial.algorithm)
        return f"a period of {name} takes {(phase.steps + 1) * step:.3g} s: {remedy}"
    return ""

"""The facts about a study's problem that sample factors need, and its checks."""

import math
from dataclasses import dataclass

import numpy as np
from msgspec import structs

from dsgd_bench import problems
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.errors import ConfigError
from dsgd_bench.problems.base import Validated
from dsgd_bench.spec.trial import BudgetSpec, MeasureSpec, Trial
from dsgd_bench.trial.budget import step_limits
from dsgd_bench.trial.scoring.evaluation_limits import evaluated_held_out
from dsgd_bench.trial.scoring.targets import prepare_for_target

MIN_STEPS = 16
"""Fewest steps in a budget, below which the baseline's curve has too few points."""

VALIDATION_ONLY = MeasureSpec(target_validation_loss=-1e30, snapshots=3, sample=16)
"""Settings that evaluate the validation loss and little else; no model meets them."""


@dataclass(frozen=True)
class WorkloadSizes:
    """A problem's sizes, and how its runs are evaluated.

    Attributes
    ----------
    parameters, samples : int
        Sizes of the model and of the training set.
    evaluated : int
        Number of held-out samples in one evaluation.
    measure : MeasureSpec
        The evaluation settings of all runs.
    """

    parameters: int
    samples: int
    evaluated: int
    measure: MeasureSpec


def workers_of(trial: Trial) -> int:
    """Return the number of a trial's participants that compute gradients."""
    spec = trial.algorithm
    return trial.ranks - ALGORITHMS[spec.kind].servers(spec.settings, trial.ranks)


def global_batch(trial: Trial) -> int:
    """Return the samples in one step of all workers together."""
    return workers_of(trial) * trial.step_batch


def inspect_workload(trial: Trial) -> WorkloadSizes:
    """Build a trial's problem and describe it.

    Raises
    ------
    ConfigError
        If the problem cannot be built, or has no validation loss.
    """
    problem, measure = problems.make_for(trial), VALIDATION_ONLY
    try:
        prepare_for_target(problem, measure)
    except ConfigError:
        raise ConfigError(
            f"problem {trial.problem.kind} has no held-out set with a validation loss, "
            "on which sample factors are measured: give the workload a validation "
            "set, or choose another problem"
        ) from None
    if isinstance(problem, Validated) and problem.samples_validation:
        measure = structs.replace(measure, sample=trial.measure.sample)
    evaluated = evaluated_held_out(problem, measure.sample)
    return WorkloadSizes(problem.dimension, problem.samples, evaluated, measure)


def for_final_loss(trial: Trial, workload: WorkloadSizes) -> Trial:
    """Return a trial with its budget in steps, and its validation loss evaluated.

    Raises
    ------
    ConfigError
        If the budget is only in seconds or too short, or the schedule cannot be fitted.
    """
    limits = step_limits(trial, workers_of(trial), workload.samples)
    if not limits:
        raise ConfigError(
            "study.budget is only in seconds, but algorithms are compared at equal "
            "samples: add steps, samples, tokens or epochs to it"
        )
    if (steps := math.ceil(min(limits))) < MIN_STEPS:
        raise ConfigError(
            f"study.budget is {steps} steps, and a sample factor needs at least "
            f"{MIN_STEPS}: raise the budget, or lower problem.batch"
        )
    if (schedule := trial.optimizer.schedule).uses_torch:
        raise ConfigError(
            f"optimizer.schedule.kind {schedule.kind} cannot be fitted to the "
            "baseline's other budgets: use cosine, linear, wsd or step"
        )
    budget = BudgetSpec(steps=steps)
    return structs.replace(trial, budget=budget, measure=workload.measure)


def depends_on_batch_split(trial: Trial) -> bool:
    """Return whether AllReduce-SGD changes with the workers that share a global batch.

    It does with non-IID shards, and if the gradient of a batch is not the mean of its
    halves' gradients, as with batch normalization.
    """
    if trial.problem.shards.by != "even":
        return True
    problem = problems.make_for(trial)
    x, indices = problem.initial(), np.arange(4) % problem.samples
    whole, first, second = (np.zeros_like(x) for _ in range(3))
    for out, batch in ((whole, indices), (first, indices[:2]), (second, indices[2:])):
        problem.gradient(x, batch, out)
    error = np.linalg.norm(whole - (first + second) / 2)
    return not error <= 1e-3 * np.linalg.norm(whole)

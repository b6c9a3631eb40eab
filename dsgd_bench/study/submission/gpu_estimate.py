"""Estimated duration of ResNet-20's trials on GPUs, from its gradient time on an H200.

Their gradient times are measured, so the study does not determine them.
"""

from dataclasses import replace

from msgspec import structs

from dsgd_bench import slowdowns
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study import plan

FIXED_SECONDS, SECONDS_PER_IMAGE = 1.975e-3, 2.927e-5
"""The line through the gradient times of 32 and 128 images in results/gpu/."""

PAUSE_SECONDS = 0.5
"""Assumed duration of a pause, with its checkpoint and its evaluation."""

NOTE = (
    "the estimate uses ResNet-20's gradient time on an NVIDIA H200, and assumes "
    f"{PAUSE_SECONDS:g} s per pause and free communication"
)


def applies_to(trial: Trial) -> bool:
    """Return whether a trial's duration is estimated from the H200's gradient time."""
    is_timed_on_gpu = (
        trial.compute.device == "cuda" and trial.compute.mode == "measured"
    )
    is_resnet = trial.problem.kind == "resnet20"
    return is_timed_on_gpu and is_resnet and not trial.budget.seconds


def estimate_gradient(trial: Trial) -> float:
    """Return the seconds of a rank's gradient on the H200."""
    return FIXED_SECONDS + SECONDS_PER_IMAGE * trial.rank_batch


def add_duration(cost: plan.TrialCost) -> plan.TrialCost:
    """Return a trial's cost with the estimated seconds, if the estimate applies."""
    trial = cost.trial
    if not applies_to(trial):
        return cost
    gradient_seconds = estimate_gradient(trial)
    compute = structs.replace(trial.compute, mode="emulated", seconds=gradient_seconds)
    emulated = plan.estimate_cost(structs.replace(trial, compute=compute, seed=0))
    steps = cost.max_steps or 0.0
    seconds = max(emulated.seconds or 0.0, steps * _bound_balanced_step(trial))
    if every := trial.measure.evaluate_every:
        epochs = steps * trial.ranks * trial.step_batch / cost.samples
        seconds += PAUSE_SECONDS * epochs / every
    return replace(cost, seconds=seconds)


def _bound_balanced_step(trial: Trial) -> float:
    """Return the seconds of a straggler's step that no smaller share can save."""
    spec = trial.algorithm
    if not ALGORITHMS[spec.kind].balances or spec.settings.get("drop_stragglers"):
        return 0.0
    factor = slowdowns.kind_of(trial.slowdown).slowest(1)
    return FIXED_SECONDS * trial.compute.accumulation * factor

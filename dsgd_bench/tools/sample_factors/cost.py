"""The estimate of a measurement's cost, which is shown before the first run."""

from collections.abc import Sequence
from datetime import timedelta

from dsgd_bench.study.plan import TRIAL_OVERHEAD_SECONDS
from dsgd_bench.tools.sample_factors.measurement import most_runs
from dsgd_bench.tools.sample_factors.workload import WorkloadSizes, workers_of
from dsgd_bench.tools.tuning import backends
from dsgd_bench.tools.tuning.tasks import SearchTask
from dsgd_bench.tools.tuning.tuner import Tuner
from dsgd_bench.trial import gradient_time
from dsgd_bench.trial.scoring.evaluation_limits import PASSES_PER_GRADIENT

SIMULATED_STEP_SECONDS = 1e-4
"""Approximate CPU time of a simulated worker's step, without its gradient."""


def describe_cost(
    searches: Sequence[tuple[SearchTask, WorkloadSizes]], tuner: Tuner
) -> str:
    """Describe the cost of searches if none of their runs is stopped or resumed."""
    runs, simulated = most_runs(tuner), tuner.backend.name == "simulator"
    steps = runs * sum(task.trial.budget.steps or 0 for task, _ in searches)
    text = (
        f"cost: {len(searches)} searches, up to {runs * len(searches):,} runs of "
        f"{steps:,} steps in all"
    )
    if any(task.trial.compute.device != "cpu" for task, _ in searches):
        return text  # a gradient on this CPU says nothing about the GPU
    timed: dict[str, float] = {}
    seconds = 0.0
    for task, workload in searches:
        trial = task.trial
        if (key := repr((trial.problem, trial.rank_batch))) not in timed:
            timed[key] = backends.gradient_seconds(trial)
        evaluation = workload.evaluated / trial.rank_batch / PASSES_PER_GRADIENT
        seconds += timed[key] * evaluation
        gradient = timed[key] * trial.compute.accumulation
        if simulated:
            step = gradient * trial.ranks_per_worker + SIMULATED_STEP_SECONDS
            seconds += step * workers_of(trial) * (trial.budget.steps or 0)
        else:
            step = max(gradient, gradient_time.mean_seconds(trial.compute))
            seconds += step * (trial.budget.steps or 0) + TRIAL_OVERHEAD_SECONDS
    kind = "of CPU time" if simulated else "without communication and slowdowns"
    return f"{text}, about {timedelta(seconds=round(runs * seconds))} {kind}"

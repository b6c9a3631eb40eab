"""Wall-clock estimates for trials that train, from a timed gradient and evaluation."""

import math
import statistics
import time
from collections.abc import Callable, Sequence
from functools import lru_cache

import numpy as np
from msgspec import structs
from threadpoolctl import threadpool_limits

from dsgd_bench.algorithms import ALGORITHMS, BASELINE
from dsgd_bench.analysis import tuning_cost
from dsgd_bench.host import environment, provenance
from dsgd_bench.problems import Problem
from dsgd_bench.problems.base import extras_of
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import AlgorithmSpec, BudgetSpec, MeasureSpec, Trial
from dsgd_bench.study import memory, plan
from dsgd_bench.study.ranks.series import identify_series
from dsgd_bench.trial.scoring.evaluation_limits import (
    BISECTION_EVALUATIONS,
    PASSES_PER_GRADIENT,
)

TIMED_CALLS, TIMING_SECONDS = 5, 0.1
"""A function is timed this often, unless the calls have taken this long."""

SLOW_GRADIENT_SECONDS = 0.02
"""Gradient time above which an evaluation would take too long to be timed."""

MPI_OVERHEAD_SECONDS = 0.5
"""CPU time of a reused rank for the set-up and the trace of a trial."""

TORCH_IMPORT_SECONDS = 4.0
"""CPU time in which a new rank imports PyTorch and its optimizers."""

TRACE_SECONDS = 0.7
"""CPU time to write the trace of a simulated trial, and to report on it."""

STOPPED_BUDGET = 0.6
"""Mean fraction of the budget after which a trial stops at its target."""


def estimate_trials(
    trials: Sequence[Trial], machine: Machine | None = None
) -> list[float | None]:
    """Return the seconds of each trial and its trace, building each problem once."""
    order = sorted(range(len(trials)), key=lambda index: repr(trials[index].problem))
    estimates = {index: _estimate_with_trace(trials[index], machine) for index in order}
    return [estimates[index] for index in range(len(trials))]


def _estimate_with_trace(trial: Trial, machine: Machine | None) -> float | None:
    seconds = estimate_trial(trial, machine)
    if seconds is None or trial.network is None:
        return seconds
    return seconds + TRACE_SECONDS


def estimate_trial(
    trial: Trial, machine: Machine | None = None, *, is_search: bool = False
) -> float | None:
    """Return the seconds that a trial takes; None if only a run tells.

    A run of a search is charged its whole budget, but evaluates few models.
    """
    first = structs.replace(trial, seed=trial.seed - trial.repeat, repeat=0)
    try:
        return _estimate(first, machine or Machine(), is_search=is_search)
    except Exception:  # noqa: BLE001 (the trial reports a fault of the user's code)
        return None


def can_time(trial: Trial) -> bool:
    """Return whether planning may compute a trial's gradients, to time them."""
    if trial.compute.device != "cpu" or trial.reads_images:
        return False
    is_module = trial.problem.kind == "torch"
    return not is_module or extras_of(plan.build_problem(trial)).can_run


def estimate_evaluation(trial: Trial) -> float:
    """Return the CPU time of one evaluation, for a trial on the CPU."""
    return _time_problem(_isolate_problem(trial).to_json())[1]


def estimate_gradient(trial: Trial) -> float:
    """Return the CPU time of one gradient, for a trial on the CPU."""
    return _time_problem(_isolate_problem(trial).to_json())[0]


def _estimate(trial: Trial, machine: Machine, *, is_search: bool) -> float | None:
    if not can_time(trial):
        if trial.network:
            return None
        return plan.estimate_cost(trial, machine=machine).seconds
    gradient, evaluation, model_bytes = _time_problem(_isolate_problem(trial).to_json())
    if trial.compute.mode == "measured":
        compute = structs.replace(trial.compute, mode="emulated", seconds=gradient)
        trial = structs.replace(trial, compute=compute)
    cost = plan.estimate_cost(trial, machine=machine)
    steps = trial.ranks * (cost.max_steps or 0.0)
    if trial.measure.stop_at_target and not is_search:
        steps *= STOPPED_BUDGET
    computing = steps * trial.ranks_per_worker * trial.compute.accumulation * gradient
    evaluating = evaluation * count_evaluations(cost, is_search=is_search)
    if trial.network is not None:
        facts = ALGORITHMS[trial.algorithm.kind]
        step = tuning_cost.estimate_step_overhead(trial.flat(), facts, model_bytes)
        return tuning_cost.RUN_SECONDS + steps * step + computing + evaluating
    if cost.seconds is None:
        return None
    cores = float(trial.mpi_ranks)
    if trial.planned_nodes <= 1 and memory.runs_on_this_host(machine):
        cores = min(cores, provenance.usable_cores())
    training = max(cost.seconds - plan.TRIAL_OVERHEAD_SECONDS, computing / cores)
    training = min(training, trial.budget.seconds or math.inf)
    return _estimate_start(trial, machine, cores) + training + evaluating / cores


def _estimate_start(trial: Trial, machine: Machine, cores: float) -> float:
    """Return the seconds in which a trial's ranks are launched or set up."""
    if environment.is_rank():  # it may be bound, and then sees only its own cores
        return MPI_OVERHEAD_SECONDS
    ranks_per_core = trial.mpi_ranks / cores
    if identify_series(trial, machine) is not None:
        return MPI_OVERHEAD_SECONDS * ranks_per_core
    imports = 1 + plan.count_probes(trial) if trial.problem.kind == "torch" else 0
    return plan.TRIAL_OVERHEAD_SECONDS + imports * TORCH_IMPORT_SECONDS * ranks_per_core


def count_evaluations(cost: plan.TrialCost, *, is_search: bool = False) -> float:
    """Return the number of models that all ranks of a trial evaluate."""
    trial, limits = cost.trial, cost.evaluation
    points = limits.intervals(trial.measure) + 1
    has_target = trial.measure.has_target or "target" in trial.origins  # or it will
    bisections = BISECTION_EVALUATIONS if has_target else 0
    if "identical" in ALGORITHMS[trial.algorithm.kind].traits:
        return points + bisections
    local_points = 0 if is_search else min(points, limits.local_points)
    workers = min(trial.ranks, limits.workers) if trial.network else trial.ranks
    return points + bisections + workers * (local_points + bisections / 2)


def _isolate_problem(trial: Trial) -> Trial:
    """Return a trial without the settings that do not affect `_time_problem`."""
    return Trial(
        ranks=1,
        seed=trial.seed,
        algorithm=AlgorithmSpec(BASELINE),
        problem=structs.replace(trial.problem, batch=trial.rank_batch),
        budget=BudgetSpec(),
        measure=MeasureSpec(sample=trial.measure.sample),
        inputs=trial.inputs,
    )


@lru_cache
@np.errstate(all="ignore")
def _time_problem(encoded_trial: str) -> tuple[float, float, int]:
    """Return the seconds of a gradient and of an evaluation, and the model's bytes."""
    trial = Trial.from_json(encoded_trial)
    problem, sample = plan.build_problem(trial), trial.measure.sample
    x = problem.initial()
    with threadpool_limits(1):
        gradient = time_gradient(problem, trial.rank_batch)
        if gradient < SLOW_GRADIENT_SECONDS:
            evaluation = _time_call(lambda: problem.evaluate([x], sample))
        else:
            samples = min(problem.samples, sample or math.inf)
            evaluation = gradient * samples / trial.rank_batch / PASSES_PER_GRADIENT
    return gradient, evaluation, x.nbytes


def time_gradient(problem: Problem, batch: int) -> float:
    """Return the CPU seconds of one gradient of a problem that no run is using."""
    x = problem.initial()
    out, indices = np.zeros_like(x), np.arange(batch) % problem.samples
    return _time_call(lambda: problem.gradient(x, indices, out))


def _time_call(function: Callable[[], object]) -> float:
    """Return the median CPU time of a call, which other processes do not disturb."""
    times: list[float] = []
    while len(times) < TIMED_CALLS and sum(times) < TIMING_SECONDS:
        started = time.process_time()
        function()
        times.append(time.process_time() - started)
    return statistics.median_low(times)

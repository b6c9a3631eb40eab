"""Wall-clock estimates for trials that train, from a timed gradient and evaluation."""

import math
import statistics
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import NamedTuple

import numpy as np
from msgspec import structs
from threadpoolctl import threadpool_limits

from dsgd_bench.algorithms import ALGORITHMS, BASELINE
from dsgd_bench.analysis import tuning_cost
from dsgd_bench.config.overrides import offered_cluster
from dsgd_bench.host import environment, provenance
from dsgd_bench.problems import Problem
from dsgd_bench.problems.base import extras_of
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import (
    AlgorithmSpec,
    BudgetSpec,
    MeasureSpec,
    SlowdownSpec,
    Trial,
)
from dsgd_bench.study import memory, plan, problem_cache
from dsgd_bench.study.estimates import gpu_timing, transfer_time
from dsgd_bench.study.ranks.series import identify_series
from dsgd_bench.study.submission import gpu_estimate
from dsgd_bench.trial.scoring.evaluation_limits import (
    PASSES_PER_GRADIENT,
    count_evaluated,
    searches_without_validation,
)

TIMED_CALLS, TIMING_SECONDS = 5, 0.1
"""A function is timed this often, unless the calls have taken this long."""

SLOW_GRADIENT_SECONDS = 0.02
"""Gradient time above which an evaluation would take too long to be timed."""

MPI_OVERHEAD_SECONDS = 0.5
"""CPU time of a reused rank for the set-up and the trace of a trial."""

TORCH_IMPORT_SECONDS = 4.0
"""CPU time in which a new rank imports PyTorch and its optimizers."""

GPU_LAUNCH_SECONDS, GPU_OVERHEAD_SECONDS = 4.0, 0.5
"""Assumed time in which a new rank starts CUDA and NCCL, and in which any rank tests
its transports and loads its kernels for a trial."""

MAX_STAND_IN_PARAMETERS = 2_000_000
"""The largest model for GPUs that planning runs on the CPU, to bound its time."""

HOST_AVERAGING_RATE = 1.8e9
"""Bytes per second of an all-reduce in host memory, from results/gpu/h200-rates.csv."""

TRACE_SECONDS = 0.7
"""CPU time to write the trace of a simulated trial, and to report on it."""

STOPPED_BUDGET = 0.6
"""Mean fraction of the budget after which a trial stops at its target."""

WARM_UP_STEPS = 3
"""Steps before the clock starts."""


class Duration(NamedTuple):
    """The seconds of a run on MPI, by phase; each includes its traffic."""

    setup: float = 0.0
    training: float = 0.0
    evaluation: float = 0.0

    @property
    def total(self) -> float:
        """The seconds of all phases."""
        return self.setup + self.training + self.evaluation


class Work(NamedTuple):
    """The seconds that a problem computes, without any emulated wait.

    `first_setup` is the time in which a new rank loads its libraries and builds the
    problem, and `setup` that in which a reused rank builds it again.
    """

    gradient: float
    evaluation: float
    first_setup: float = 0.0
    setup: float = 0.0


def estimate_trials(
    trials: Sequence[Trial], machine: Machine | None = None
) -> list[float | None]:
    """Return the seconds of each trial and its trace, building each problem once."""
    machine = machine or Machine()
    order = sorted(range(len(trials)), key=lambda index: repr(trials[index].problem))
    costs: dict[int, plan.TrialCost] = {}
    for index in order:
        with suppress(Exception):  # the trial reports a fault of the user's code
            costs[index] = _estimate_cost(trials[index], machine)
    estimates: list[float | None] = [None] * len(trials)
    for index, cost in costs.items():
        with suppress(Exception):
            seconds = _estimate(trials[index], cost, machine, is_search=False)
            if seconds is not None and cost.trial.network:
                seconds += TRACE_SECONDS
            estimates[index] = seconds
    return estimates


def estimate_trial(trial: Trial, *, is_search: bool = False) -> float | None:
    """Return the seconds that a trial takes; None if only a run tells.

    A run of a search is charged its whole budget, but evaluates few models.
    """
    if is_search and trial.compute.device != "cpu" and not trial.compute.seconds:
        return None  # the GPU of a login node must not decide where a search runs
    machine = Machine()
    try:
        cost = _estimate_cost(trial, machine)
        return _estimate(trial, cost, machine, is_search=is_search)
    except Exception:  # noqa: BLE001 (the trial reports a fault of the user's code)
        return None


def can_time(trial: Trial) -> bool:
    """Return whether planning may compute a trial's gradients, to time them."""
    if trial.compute.device != "cpu" or trial.reads_images:
        return False
    is_module = trial.problem.kind == "torch"
    return not is_module or extras_of(problem_cache.outline_problem(trial)).can_run


def estimate_evaluation(trial: Trial) -> float:
    """Return the CPU time of one evaluation, for a trial on the CPU."""
    return _time_problem(_isolate_problem(trial).to_json())[1]


def estimate_gradient(trial: Trial, machine: Machine) -> float | None:
    """Return the seconds of a gradient, if an offer or this host can tell them."""
    if offered := offered_cluster.find_gradient_seconds(trial):
        return offered
    if can_time(trial):
        return _time_problem(_isolate_problem(trial).to_json())[0]
    timing = gpu_timing.time_problem(trial, machine)
    return timing.trained_sample * trial.rank_batch if timing else None


def estimate_work(trial: Trial, machine: Machine, gradient: float) -> Work:
    """Return the work of a trial whose gradients last `gradient` seconds."""
    is_module, is_on_gpu = trial.problem.kind == "torch", trial.compute.device != "cpu"
    is_padded = trial.compute.mode != "measured"
    problem, sample = problem_cache.outline_problem(trial), trial.measure.sample
    offered = offered_cluster.find_gradient_seconds(trial)
    if (is_module or not is_padded) and (
        timing := gpu_timing.time_problem(trial, machine)
    ):
        gradient = offered or timing.trained_sample * trial.rank_batch
        evaluation = timing.evaluated_sample * count_evaluated(problem, sample)
        return Work(gradient, evaluation, timing.first_setup, timing.setup)

    if is_on_gpu and is_padded and trial.problem.kind == "resnet20":
        gradient = min(gradient, gpu_estimate.estimate_gradient(trial))
    evaluation = gradient * _count_evaluation_gradients(trial, problem)
    is_small = problem.dimension <= MAX_STAND_IN_PARAMETERS and not trial.reads_images
    if can_time(trial):
        gradient, evaluation, _ = _time_problem(_isolate_problem(trial).to_json())
    elif is_on_gpu and is_padded and is_small:
        # Most of an emulated time is a wait, which an evaluation does not have.
        on_cpu = _time_on_cpu(_isolate_problem(trial).to_json())
        gradient, evaluation = min(gradient, on_cpu[0]), min(evaluation, on_cpu[1])

    first_setup, setup = GPU_LAUNCH_SECONDS if is_on_gpu else 0.0, 0.0
    if is_module:
        first_setup += TORCH_IMPORT_SECONDS
        first_setup += problem_cache.time_build(trial, is_first=True)
        setup = problem_cache.time_build(trial, is_first=False)
    return Work(offered or gradient, evaluation, first_setup, setup)


def _estimate_cost(trial: Trial, machine: Machine) -> plan.TrialCost:
    """Return the cost of a trial's first repeat, with the time of its gradients."""
    trial = structs.replace(trial, seed=trial.seed - trial.repeat, repeat=0)
    is_measured = trial.compute.mode == "measured"
    if is_measured and (seconds := estimate_gradient(trial, machine)):
        trial = with_gradient_seconds(trial, seconds)
    return plan.estimate_cost(trial, machine=machine)


def _estimate(
    trial: Trial, cost: plan.TrialCost, machine: Machine, *, is_search: bool
) -> float | None:
    trial = structs.replace(trial, seed=cost.trial.seed, repeat=0)
    is_timed = can_time(cost.trial)
    if trial.network is not None:
        return _estimate_simulation(cost, is_search=is_search) if is_timed else None
    if cost.seconds is None or not (is_timed or trial.problem.kind == "torch"):
        return cost.seconds
    shares_ranks = identify_series(trial, machine) is not None
    work = estimate_work(trial, machine, cost.trial.compute.seconds)
    return split_trial(
        cost, work, machine, is_search=is_search, shares_ranks=shares_ranks
    ).total


def with_gradient_seconds(trial: Trial, seconds: float) -> Trial:
    """Return a trial whose gradients take an emulated time."""
    compute = structs.replace(trial.compute, mode="emulated", seconds=seconds)
    return structs.replace(trial, compute=compute)


def _estimate_simulation(cost: plan.TrialCost, *, is_search: bool) -> float:
    """Return the CPU time of a simulated trial."""
    trial = cost.trial
    gradient, evaluation, model_bytes = _time_problem(_isolate_problem(trial).to_json())
    facts = ALGORITHMS[trial.algorithm.kind]
    step = tuning_cost.estimate_step_overhead(trial.flat(), facts, model_bytes)
    step += trial.ranks_per_worker * trial.compute.accumulation * gradient
    setup = tuning_cost.RUN_SECONDS
    if trial.problem.kind == "torch":
        setup += problem_cache.time_build(trial, is_first=False)
    training = step * _count_steps(cost, is_search=is_search)
    evaluating = evaluation * count_evaluations(cost, is_search=is_search)
    return setup + training + evaluating


def _count_steps(cost: plan.TrialCost, *, is_search: bool) -> float:
    steps = cost.trial.ranks * (cost.max_steps or 0.0)
    if cost.trial.measure.stop_at_target and not is_search:
        return STOPPED_BUDGET * steps
    return steps


def split_trial(
    cost: plan.TrialCost,
    work: Work,
    machine: Machine,
    *,
    is_search: bool = False,
    shares_ranks: bool = False,
) -> Duration:
    """Return the duration on MPI of a trial whose cost is known.

    With `shares_ranks`, it needs no launch.
    """
    trial = cost.trial
    cores = _count_cores(trial, machine)

    training = (cost.seconds or 0.0) - cost.setup_seconds
    steps = _count_steps(cost, is_search=is_search)
    gradients = steps * trial.ranks_per_worker * trial.compute.accumulation
    computing = gradients * work.gradient
    training = min(max(training, computing / cores), trial.budget.seconds or math.inf)

    setup = _estimate_setup(cost, work, machine, shares_ranks=shares_ranks)
    if trial.problem.kind == "torch":
        setup += WARM_UP_STEPS * training / max(cost.max_steps or 0.0, WARM_UP_STEPS)

    # Without a shared sample, only the leaders of groups evaluate.
    evaluators = trial.mpi_ranks if trial.measure.shared_sample else trial.ranks
    evaluating = work.evaluation * count_evaluations(cost, is_search=is_search)
    evaluating /= min(cores, evaluators)
    return Duration(setup, training, evaluating + _estimate_averaging(cost, machine))


def _count_cores(trial: Trial, machine: Machine) -> float:
    """Return the cores, or the GPUs, on which the ranks compute."""
    if trial.planned_nodes > 1 or not memory.runs_on_this_host(machine):
        return trial.mpi_ranks
    if trial.compute.device == "cpu":
        return min(trial.mpi_ranks, provenance.usable_cores())
    return min(trial.mpi_ranks, gpu_timing.count_gpus(machine) or math.inf)


def _estimate_setup(
    cost: plan.TrialCost, work: Work, machine: Machine, *, shares_ranks: bool
) -> float:
    """Return the seconds in which a trial's ranks are launched and set up."""
    trial = cost.trial
    ranks_per_core = trial.mpi_ranks / _count_cores(trial, machine)
    is_launched = not (shares_ranks or environment.is_rank())
    if environment.is_rank():  # it may be bound, and then sees only its own cores
        ranks_per_core = 1.0
    seconds = cost.setup_seconds
    if trial.compute.device != "cpu":  # ranks that share a GPU have their own cores
        seconds, ranks_per_core = seconds + GPU_OVERHEAD_SECONDS, 1.0
    if is_launched:
        return seconds + work.first_setup * ranks_per_core
    seconds -= plan.TRIAL_OVERHEAD_SECONDS
    return seconds + (MPI_OVERHEAD_SECONDS + work.setup) * ranks_per_core


def _estimate_averaging(cost: plan.TrialCost, machine: Machine) -> float:
    """Return the seconds of the all-reduces that give the evaluated models."""
    trial = cost.trial
    if "identical" in ALGORITHMS[trial.algorithm.kind].traits:
        return 0.0
    count = 1 + sum(_count_points(cost))  # one is only timed
    if trial.measure.average_window:  # the final iterate is averaged too
        count += 1
    unthrottled = structs.replace(trial, slowdown=SlowdownSpec())
    nbytes = cost.snapshot_bytes
    seconds = transfer_time.estimate_all_reduce(unthrottled, nbytes, machine)
    return count * max(seconds, nbytes / HOST_AVERAGING_RATE)


def _count_points(cost: plan.TrialCost) -> tuple[int, int]:
    """Return the points of a trial's loss curve, and of its search for the target."""
    trial = cost.trial
    points = cost.evaluation.intervals(trial.measure) + 1
    bisections = cost.evaluation.bisections if trial.measure.has_target else 0
    if cost.snapshots and cost.snapshots.kept:  # a point needs a snapshot or the end
        points = min(points, cost.snapshots.kept + 1)
        bisections = min(bisections, cost.snapshots.kept + 1 - points)
        if trial.measure.shared_sample:  # it bisects the snapshots of one interval
            per_interval = cost.snapshots.kept / max(points - 1, 1)
            bisections = min(bisections, math.ceil(math.log2(per_interval)))
    return points, bisections


def count_evaluations(cost: plan.TrialCost, *, is_search: bool = False) -> float:
    """Return the evaluations of all ranks; one without validation is a fraction."""
    trial, limits = cost.trial, cost.evaluation
    points, searched = _count_points(cost)
    bisections = float(searched)
    if searches_without_validation(trial):
        sample = trial.measure.sample or math.inf
        trained = min(cost.samples, sample)
        bisections *= trained / (trained + min(cost.held or 0, sample))
    if "identical" in ALGORITHMS[trial.algorithm.kind].traits:
        return points + bisections
    local_points = 0.0 if is_search else min(points, limits.local_points)
    workers = min(trial.ranks, limits.workers) if trial.network else trial.ranks
    local_points += bisections * limits.local_share
    return points + bisections + workers * local_points


def _isolate_problem(trial: Trial) -> Trial:
    """Return a trial without the settings that do not affect `_time_problem`."""
    return Trial(
        ranks=1,
        seed=0 if trial.problem.kind == "torch" else trial.seed,  # builds can be slow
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
    problem, sample = problem_cache.build_for_timing(trial), trial.measure.sample
    x = problem.initial()
    with threadpool_limits(1):
        gradient = time_gradient(problem, trial.rank_batch)
        if gradient < SLOW_GRADIENT_SECONDS:
            evaluation = _time_call(lambda: problem.evaluate([x], sample))
        else:
            evaluation = gradient * _count_evaluation_gradients(trial, problem)
    return gradient, evaluation, x.nbytes


@lru_cache
def _time_on_cpu(encoded_trial: str) -> tuple[float, float]:
    """Return upper bounds on the seconds of a gradient and an evaluation on a GPU."""
    with suppress(Exception):  # the user's code may run only on GPUs
        if can_time(Trial.from_json(encoded_trial)):
            return _time_problem(encoded_trial)[:2]
    return math.inf, math.inf


def _count_evaluation_gradients(trial: Trial, problem: Problem) -> float:
    """Return the number of gradients that cost as much as one evaluation."""
    samples = count_evaluated(problem, trial.measure.sample)
    return samples / trial.rank_batch / PASSES_PER_GRADIENT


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

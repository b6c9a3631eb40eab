"""A timing-only simulation: an algorithm's own code, with given step durations."""

import math
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

import numpy as np
from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.analysis.standard.markers import (
    MarkerMetrics,
    judge_series,
    order_readings,
)
from dsgd_bench.arrays import Array
from dsgd_bench.fabric.columns import COLUMN_NAMES
from dsgd_bench.fabric.virtual.fabric import VirtualFabric, World
from dsgd_bench.problems.base import Problem
from dsgd_bench.problems.message import MessageProblem
from dsgd_bench.spec.trial import ComputeSpec, ScheduleSpec, SlowdownSpec, Trial
from dsgd_bench.tools.recommender.timing.merged_steps import Floats
from dsgd_bench.trial.budget import ServerBudget
from dsgd_bench.trial.gradient_time import ReplayedTimes
from dsgd_bench.trial.shared_state import SharedState
from dsgd_bench.trial.standard.markers.marking import Marking
from dsgd_bench.trial.standard.trial_length import MARKER_MARGIN
from dsgd_bench.trial.worker import TrialWorker, run_steps

PROBLEM = MessageProblem(dimension=1024, samples=4096, layers=32)
"""The stand-in for a large model; the network scales it to the size on the wire."""

MARKED_PROBLEM = MessageProblem(dimension=8192, samples=4096)
"""The stand-in whose gradients carry markers, as in the standard benchmark."""

LATE_EPOCH = 1e9
"""The epoch of every step, so that no algorithm is in a phase of early training."""

MAX_OVERRUN = 4
"""Factor by which an asynchronous run is prolonged, at most, for its slow workers."""

MIN_STEPS = 3
"""Steps that the slowest worker of an asynchronous run should complete."""


def in_lockstep(algorithm: Algorithm) -> bool:
    """Return whether all workers advance at the pace of the slowest in the long run."""
    return algorithm.end_together or bool(algorithm.keeps_step)


@dataclass
class TimingRun:
    """The steps of a timing run.

    Attributes
    ----------
    steps : int
        Steps per worker; in an asynchronous run, the least mean number.
    counts : list of int
        Steps that each worker has completed.
    stopped_at : float
        Time at which the first worker of an asynchronous run stopped.
    rows : list of array of shape (steps, columns)
        Each worker's step records.
    readings : dict of int to array of shape (steps, 3)
        The `MARKER_STEP_VARIABLES` of each worker, if the gradients were marked.
    """

    steps: int
    counts: list[int]
    stopped_at: float = np.inf
    rows: list[Floats] = field(default_factory=list)
    readings: dict[int, Floats] = field(default_factory=dict)

    def variables(self) -> dict[str, Floats]:
        """Return the trace variables, shape (workers, steps), padded with NaN."""
        shape = len(self.rows), max(map(len, self.rows)), len(COLUMN_NAMES)
        table = np.full(shape, np.nan)
        for worker, rows in enumerate(self.rows):
            table[worker, : len(rows)] = rows
        return {name: table[:, :, k] for k, name in enumerate(COLUMN_NAMES)}

    def judge_markers(self) -> MarkerMetrics:
        """Return the statistics of the marked gradients."""
        starts = self.variables()["start"]
        totals, spreads = np.full((2, *starts.shape), np.nan)
        for worker, rows in enumerate(self.rows):
            own = self.readings[worker][: len(rows)]
            totals[worker, : len(own)], spreads[worker, : len(own)], _ = own.T
        series = order_readings(starts, totals, spreads)
        return judge_series(*series, workers=len(starts))

    def allows(self, worker: int, steps: int, now: float) -> bool:
        """Return whether a worker of an asynchronous run takes another step."""
        counts = self.counts
        counts[worker] = steps
        if self.stopped_at == np.inf:
            mean = sum(counts) / len(counts)
            is_covered = mean >= self.steps and min(counts) >= MIN_STEPS
            if is_covered or mean >= MAX_OVERRUN * self.steps:
                self.stopped_at = now
        return self.stopped_at == np.inf


class _Budget(ServerBudget):
    """A budget that needs no communication."""

    def __init__(self, allows: Callable[[int, float], bool]) -> None:
        self.epochs, self._allows = LATE_EPOCH, allows

    def allows_step(self, steps: int, _elapsed: float) -> bool:
        return self._allows(steps, _elapsed)


class _MergedWorker(TrialWorker):
    """A worker whose optimizer step stands for `passes` of them."""

    passes = 1.0

    def update(self, x: Array, g: Array) -> None:
        self.updating.passes = self.passes
        with self.updating:
            if self.problem is not PROBLEM:  # whose gradient is zero
                self.optimizer.update(x, g)


def simulate(
    trial: Trial,
    problem: Problem,
    world: World,
    durations: Floats,
    *,
    steps: int,
    passes: float,
) -> TimingRun:
    """Run a trial's algorithm in `world`, with `durations[worker]` as gradient times.

    `passes` is the number of optimizer steps per simulated step.
    """
    algorithm, settings = ALGORITHMS[trial.algorithm.kind], trial.algorithm.settings
    workers = trial.ranks - algorithm.servers(settings, trial.ranks)
    trial = structs.replace(
        trial,
        ranks_per_worker=1,
        problem=structs.replace(trial.problem, batch=1),
        optimizer=structs.replace(trial.optimizer, schedule=ScheduleSpec()),
        compute=ComputeSpec(mode="emulated", seconds=1.0),  # `durations` replace it
        slowdown=SlowdownSpec(),
    )
    shared = SharedState(problem, replayed=[*map(ReplayedTimes, durations[:workers])])
    run = TimingRun(steps, [0] * workers)
    speeds = 1 / durations[:workers].mean(axis=1)
    marked_steps = math.ceil(MARKER_MARGIN * steps * speeds.max() / speeds.mean())

    def run_rank(fabric: VirtualFabric) -> Floats:
        worker = _MergedWorker(trial, problem, fabric, shared=shared)
        worker.passes = passes
        budget = _Budget(partial(run.allows, fabric.rank))
        if worker.serves or in_lockstep(algorithm):
            budget = _Budget(lambda done, _: worker.serves or done < steps)
        x, marking = problem.initial(), None
        if problem is MARKED_PROBLEM:
            marking = Marking(trial, marked_steps, worker, x)
        generator = algorithm.start(x, worker, settings)
        run_steps(generator, worker, budget, None, 0 if worker.serves else 1)
        generator.close()
        if marking:
            run.readings[fabric.rank] = marking.finish(x).readings
        return np.array(fabric.ledger.rows).reshape(-1, len(COLUMN_NAMES))

    with np.errstate(all="ignore"):
        run.rows = world.run(run_rank)[:workers]
    return run

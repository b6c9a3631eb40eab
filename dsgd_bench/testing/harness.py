"""Test harness that runs an algorithm on one rank with scripted gradients.

Everything between the gradient and the network is the code that real trials use:
`TrialWorker`, the optimizer, the budget and the step timers.
"""

from collections.abc import Callable, Generator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any, cast

import numpy as np

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.base import Algorithm, Steps
from dsgd_bench.arrays import HOST, Array, copy, to_host
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.termination import TerminationCounters
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.columns import COLUMN_NAMES
from dsgd_bench.problems import Evaluation, Problem
from dsgd_bench.problems.base import ReadyCallback
from dsgd_bench.spec.trial import (
    AlgorithmSpec,
    BudgetSpec,
    ComputeSpec,
    OptimizerSpec,
    ProblemSpec,
    SlowdownSpec,
    Trial,
)
from dsgd_bench.testing.budgets import FixedSteps, ThreadPacedBudget
from dsgd_bench.testing.violations import ContractError
from dsgd_bench.trial.budget import Budget, ServerBudget
from dsgd_bench.trial.worker import TrialWorker, run_steps

DIMENSION = 7
"""Model dimension, chosen so that it does not split evenly into halves or quarters."""

SAMPLES = 1024
"""Samples per epoch. Each gradient uses one sample."""

GradientFunction = Callable[[int, int, Array], Any]
"""``slope(rank, step, x)`` is the gradient of one rank in one step."""

ToDevice = Callable[[Array], Array]
"""Function that copies a model to the target device."""


def zero_gradient(rank: int, step: int, x: Array) -> float:
    """Return a zero gradient."""
    del rank, step, x
    return 0.0


def quadratic_gradient(rank: int, step: int, x: Array) -> Array:
    """Return the gradient of f(x) = 1/4 ||x - c||^2, where c depends on the rank."""
    del step
    return 0.5 * (x - np.cos(np.arange(x.size) + rank))


def initial_model(rank: int, dimension: int = DIMENSION) -> Array:
    """Return a model that differs from rank to rank and from element to element."""
    return np.sin(1.0 + np.arange(dimension) + 10.0 * rank)


def initial_model_for(kind: str, rank: int) -> Array:
    """Return a rank's initial model, distinct per rank if the algorithm allows it."""
    common = ALGORITHMS[kind].traits & {"center", "eventually-identical"}
    return initial_model(0 if common else rank)


class ScriptedProblem:
    """`Problem` that takes its gradients from `slope` and records them.

    Parameters
    ----------
    rank : int
        The rank that computes the gradients.
    """

    labels = None
    optimum = None
    samples = SAMPLES
    held = None

    def __init__(
        self, rank: int, start: Array, slope: GradientFunction, put: ToDevice = HOST.put
    ) -> None:
        self.dimension, self.dtype = start.size, start.dtype
        self.shapes: Sequence[tuple[int, ...]] = ((start.size,),)
        self.computed: list[Array] = []
        self._rank, self._start, self._slope, self._put = rank, start, slope, put

    def initial(self) -> Array:
        return self._put(self._start)

    def gradient(
        self, x: Array, indices: Any, out: Array, ready: ReadyCallback | None = None
    ) -> float:
        del indices
        g = np.empty_like(self._start)
        g[:] = self._slope(self._rank, len(self.computed), to_host(x))
        copy(g, out)
        self.computed.append(g)
        if ready is not None:  # in three parts, one of them empty
            for end, start in pairwise((out.size, out.size // 2, out.size // 2, 0)):
                ready(slice(start, end))
        return float(g @ g)

    def evaluate(self, models: Sequence[Array], sample: int = 0) -> list[Evaluation]:
        del sample
        return [Evaluation(loss=float(x @ x), accuracy=float("nan")) for x in models]


@dataclass
class RankRecord:
    """Record of one rank's run: its models, gradients, timers and counters.

    Attributes
    ----------
    models : list of array
        The yielded models: the initial model, then one per step.
    gradients : list of array
        The computed gradients, in order.
    final : array of shape (dim,)
        Contents of the algorithm's input array after its generator was closed.
    rows : list of tuple
        The ledger's rows, one per step.
    counts : dict
        The ledger's counters, by name.
    exchanges : dict of int to int
        Number of exchanges with each peer rank.
    serves : bool
        Whether this rank is a server.
    bytes_submitted : int
        Bytes submitted for sending, including those sent while closing.
    state : CheckpointState
        Checkpoint state from which this rank can resume.
    """

    models: list[Array]
    gradients: list[Array]
    final: Array
    rows: list[tuple[float, ...]]
    counts: dict[str, int]
    exchanges: dict[int, int]
    serves: bool = False
    bytes_submitted: float = 0
    state: CheckpointState = field(default_factory=CheckpointState)

    def column(self, name: str) -> Array:
        """Return the named ledger column, with one value per step."""
        index = COLUMN_NAMES.index(name)
        return np.array([row[index] for row in self.rows], np.float64)

    @property
    def gradient_sum(self) -> Array:
        """Sum of all gradients of this rank."""
        total: Array = sum(self.gradients, np.zeros_like(self.final))
        return total


def worker_records(records: list[RankRecord]) -> list[RankRecord]:
    """Return the records of the worker ranks, excluding servers."""
    return [record for record in records if not record.serves]


def final_global_model(records: list[RankRecord]) -> Array:
    """Return the final global model: the servers' model, or the mean over ranks."""
    server_shards = [record.final for record in records if record.serves]
    if server_shards:
        return np.asarray(np.sum(server_shards, axis=0))
    return mean([record.final for record in records])


def global_model_after(records: list[RankRecord], step: int) -> Array:
    """Return the global model after a step of a synchronous algorithm."""
    n = len(worker_records(records))
    server_shards = [record.models[n * step] for record in records if record.serves]
    if server_shards:
        return np.asarray(np.sum(server_shards, axis=0))
    return mean([record.models[step] for record in records])


def mean(vectors: Sequence[Array] | Array) -> Array:
    """Return the mean of vectors."""
    average: Array = np.mean(vectors, axis=0)
    return average


def make_trial(  # noqa: PLR0913 (each contract passes only the options it tests)
    fabric: Fabric,
    kind: str,
    *,
    settings: Mapping[str, Any] | None = None,
    optimizer: OptimizerSpec | None = None,
    spec: ProblemSpec | None = None,
    slowdown: SlowdownSpec | None = None,
    compute: float | None = None,
    variation: float = 0.0,
    seed: int = 0,
) -> Trial:
    """Return a trial for `TrialWorker`, with a shorter default gradient time on MPI."""
    if compute is None:
        compute = 0.003 if fabric.kind == "virtual" else 0.001
    times = ComputeSpec("emulated" if compute else "measured", compute)
    if variation:
        times = ComputeSpec("emulated", compute, "gamma", variation)
    return Trial(
        ranks=fabric.size,
        seed=seed,
        algorithm=AlgorithmSpec(kind, dict(settings or {})),
        optimizer=optimizer or OptimizerSpec(),
        problem=spec or ProblemSpec("quadratic", batch=1, dtype="float64"),
        slowdown=slowdown or SlowdownSpec(),
        compute=times,
        budget=BudgetSpec(steps=1),
    )


def run_rank(  # noqa: PLR0913 (each contract passes only the options it tests)
    fabric: Fabric,
    algorithm: str,
    *,
    slope: GradientFunction = quadratic_gradient,
    start: Array | None = None,
    problem: Problem | None = None,
    steps: int = 4,
    budget: BudgetSpec | FixedSteps | None = None,
    settings: Mapping[str, Any] | None = None,
    before: RankRecord | None = None,
    **options: Any,
) -> RankRecord:
    """Run one rank as `dsgd_bench.trial.run` does, for `steps` steps or a `budget`.

    `start` is this rank's initial model (by default the same on all ranks). If `before`
    is given, the run resumes from it. `options` is passed to `make_trial`.
    """
    entry = ALGORITHMS[algorithm]
    start = initial_model(0) if start is None else start
    state = CheckpointState()
    if before is not None:
        start = before.final
        state = CheckpointState(before.state.step, 1.0, before.state.arrays)
        slope = _offset_steps(slope, before)
    put = getattr(fabric, "gpu", HOST).put
    problem = problem or cast(Problem, ScriptedProblem(fabric.rank, start, slope, put))
    trial = make_trial(fabric, algorithm, settings=settings, **options)
    worker = TrialWorker(trial, problem, fabric, state)
    x = problem.initial()
    models: list[Array] = []
    ledger = fabric.ledger
    with TerminationCounters(fabric) as counters:
        step_budget: Any = budget or FixedSteps(steps)
        if worker.serves:
            step_budget = ServerBudget(1 / worker.problem.samples)
        elif isinstance(budget, BudgetSpec):
            step_budget = make_budget(budget, counters, worker, entry)
            if entry.free_running and fabric.size == 1 and fabric.kind == "mpi":
                step_budget = ThreadPacedBudget(step_budget, fabric)
        generator = record_models(
            entry.start(x, worker, settings or {}), models, like=x
        )
        bytes_before = ledger.traffic.bytes_out
        run_steps(generator, worker, step_budget, None, trial.step_batch)
        generator.close()
    return RankRecord(
        models,
        list(getattr(problem, "computed", [])),
        to_host(x),
        list(ledger.rows),
        dict(ledger.counts),
        dict(ledger.exchanges),
        worker.serves,
        ledger.traffic.bytes_out - bytes_before,
        _copy_state(ledger.steps, state),
    )


def _copy_state(step: int, state: CheckpointState) -> CheckpointState:
    """Return a copy of a state, as if it were read back from a checkpoint."""
    copied = CheckpointState(step)
    copied.arrays = {
        name: to_host(array).copy() for name, array in state.export().items()
    }
    return copied


def _offset_steps(slope: GradientFunction, before: RankRecord) -> GradientFunction:
    """Return `slope` with its step offset by the number of gradients in `before`."""
    offset = before.state.arrays["gradients"].item(0)
    return lambda rank, step, x: slope(rank, step + offset, x)


def make_budget(
    spec: BudgetSpec,
    counters: TerminationCounters,
    worker: TrialWorker,
    algorithm: Algorithm,
) -> Budget:
    """Return a budget set up as in a real trial."""
    return Budget(
        spec,
        counters,
        batch=1,
        epoch=worker.problem.samples,
        workers=worker.workers,
        synchronous=algorithm.synchronous,
        lead=lambda: worker.lead,
    )


def record_models(steps: Steps, models: list[Array], like: Array) -> Steps:
    """Forward the models that `steps` yields, appending a copy of each to `models`.

    Raises
    ------
    ContractError
        If `steps` is not a generator, or yields a value without the shape of `like`.
    """
    if not isinstance(steps, Generator):
        raise ContractError(
            f"returns {_describe(steps)}, not a generator: write `yield x`"
        )
    try:
        for x in steps:
            if x is not None:  # `run_steps` reports a yielded None
                if getattr(x, "shape", None) != like.shape:
                    message = f"yields {_describe(x)}, not the model: write `yield x`"
                    raise ContractError(message)
                models.append(to_host(x).copy())
            yield x
    finally:
        steps.close()


def _describe(value: object) -> str:
    """Describe the type or shape of a value for an error message."""
    shape = getattr(value, "shape", None)
    kind = "None" if value is None else f"a value of type {type(value).__name__}"
    return kind if shape is None else f"an array of shape {shape}"

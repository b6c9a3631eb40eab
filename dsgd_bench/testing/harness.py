"""Test harness that runs an algorithm on one rank with scripted gradients.

Everything between the gradient and the network is the code that real trials use:
`Worker`, the optimizer, the budget and the step timers.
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
from dsgd_bench.testing.broken import ContractError
from dsgd_bench.testing.pace import Exactly, KeepingPace
from dsgd_bench.trial.budget import Budget, Service
from dsgd_bench.trial.worker import Worker, drive

DIMENSION = 7
"""Model dimension, chosen so that it does not split evenly into halves or quarters."""

SAMPLES = 1024
"""Samples per epoch. Each gradient uses one sample."""

Slope = Callable[[int, int, Array], Any]
"""``slope(rank, step, x)`` is the gradient of one rank in one step."""

Put = Callable[[Array], Array]
"""Function that copies a model to the target device."""


def flat(rank: int, step: int, x: Array) -> float:
    """Return a zero gradient."""
    del rank, step, x
    return 0.0


def bowl(rank: int, step: int, x: Array) -> Array:
    """Return the gradient of f(x) = 1/4 ||x - c||^2, where c depends on the rank."""
    del step
    return 0.5 * (x - np.cos(np.arange(x.size) + rank))


def start_of(rank: int, dimension: int = DIMENSION) -> Array:
    """Return a model that differs from rank to rank and from element to element."""
    return np.sin(1.0 + np.arange(dimension) + 10.0 * rank)


def own_start(kind: str, rank: int) -> Array:
    """Return a rank's initial model, distinct per rank if the algorithm allows it."""
    common = ALGORITHMS[kind].traits & {"center", "eventually-identical"}
    return start_of(0 if common else rank)


class Sloped:
    """`Problem` that takes its gradients from `slope` and records them.

    Parameters
    ----------
    rank : int
        The rank that computes the gradients.
    start : array of shape (dim,)
        The initial model.
    slope : callable
        See `Slope`.
    put : callable
        See `Put`.
    """

    labels = None
    optimum = None
    samples = SAMPLES
    held = None

    def __init__(
        self, rank: int, start: Array, slope: Slope, put: Put = HOST.put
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
class Walk:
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
    handed_over : int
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
    handed_over: float = 0
    state: CheckpointState = field(default_factory=CheckpointState)

    def column(self, name: str) -> Array:
        """Return the named ledger column, with one value per step."""
        index = COLUMN_NAMES.index(name)
        return np.array([row[index] for row in self.rows], np.float64)

    @property
    def spent(self) -> Array:
        """Sum of all gradients of this rank."""
        total: Array = sum(self.gradients, np.zeros_like(self.final))
        return total


def workers(walks: list[Walk]) -> list[Walk]:
    """Return the records of the worker ranks, excluding servers."""
    return [w for w in walks if not w.serves]


def settled(walks: list[Walk]) -> Array:
    """Return the final global model: the servers' model, or the mean over ranks."""
    center = [w.final for w in walks if w.serves]
    if center:
        return np.asarray(np.sum(center, axis=0))
    return mean([w.final for w in walks])


def models_after(walks: list[Walk], step: int) -> Array:
    """Return the global model after a step of a synchronous algorithm."""
    n = len(workers(walks))
    center = [w.models[n * step] for w in walks if w.serves]
    if center:
        return np.asarray(np.sum(center, axis=0))
    return mean([w.models[step] for w in walks])


def mean(vectors: Sequence[Array] | Array) -> Array:
    """Return the mean of vectors."""
    average: Array = np.mean(vectors, axis=0)
    return average


def a_trial(  # noqa: PLR0913 (each contract passes only the options it tests)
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
    """Return a trial for `Worker`, with a shorter default gradient time on MPI."""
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


def walk(  # noqa: PLR0913 (each contract passes only the options it tests)
    fabric: Fabric,
    algorithm: str,
    *,
    slope: Slope = bowl,
    start: Array | None = None,
    problem: Problem | None = None,
    steps: int = 4,
    budget: BudgetSpec | Exactly | None = None,
    settings: Mapping[str, Any] | None = None,
    before: Walk | None = None,
    **more: Any,
) -> Walk:
    """Run one rank as `dsgd_bench.trial.run` does, for `steps` steps or a `budget`.

    `start` is this rank's initial model (by default the same on all ranks). If `before`
    is given, the run resumes from it. `more` is passed to `a_trial`.
    """
    entry = ALGORITHMS[algorithm]
    start = start_of(0) if start is None else start
    state = CheckpointState()
    if before is not None:
        start = before.final
        state = CheckpointState(before.state.step, 1.0, before.state.arrays)
        slope = later(slope, before)
    put = getattr(fabric, "gpu", HOST).put
    problem = problem or cast(Problem, Sloped(fabric.rank, start, slope, put))
    trial = a_trial(fabric, algorithm, settings=settings, **more)
    worker = Worker(trial, problem, fabric, state)
    x = problem.initial()
    models: list[Array] = []
    ledger = fabric.ledger
    with TerminationCounters(fabric) as board:
        until: Any = budget or Exactly(steps)
        if worker.serves:
            until = Service(1 / worker.problem.samples)
        elif isinstance(budget, BudgetSpec):
            until = a_budget(budget, board, worker, entry)
            if entry.free_running and fabric.size == 1 and fabric.kind == "mpi":
                until = KeepingPace(until, fabric)
        walking = noting(entry.steps(x, worker, **(settings or {})), models, like=x)
        handed_over = ledger.traffic.bytes_out
        drive(walking, worker, until, None, trial.problem.batch)
        walking.close()
    return Walk(
        models,
        list(getattr(problem, "computed", [])),
        to_host(x),
        list(ledger.rows),
        dict(ledger.counts),
        dict(ledger.exchanges),
        worker.serves,
        ledger.traffic.bytes_out - handed_over,
        saved(ledger.steps, state),
    )


def saved(step: int, state: CheckpointState) -> CheckpointState:
    """Return a copy of a state, as if it were read back from a checkpoint."""
    copied = CheckpointState(step)
    copied.arrays = {
        name: to_host(array).copy() for name, array in state.arrays.items()
    }
    return copied


def later(slope: Slope, before: Walk) -> Slope:
    """Return `slope` with its step offset by the number of gradients in `before`."""
    given = before.state.arrays["gradients"].item(0)
    return lambda rank, step, x: slope(rank, step + given, x)


def a_budget(
    spec: BudgetSpec, board: TerminationCounters, worker: Worker, algorithm: Algorithm
) -> Budget:
    """Return a budget set up as in a real trial."""
    return Budget(
        spec,
        board,
        batch=1,
        epoch=worker.problem.samples,
        workers=worker.workers,
        synchronous=algorithm.synchronous,
        lead=lambda: worker.lead,
    )


def noting(steps: Steps, models: list[Array], like: Array) -> Steps:
    """Forward the models that `steps` yields, appending a copy of each to `models`.

    Raises
    ------
    ContractError
        If `steps` is not a generator, or yields a value without the shape of `like`.
    """
    if not isinstance(steps, Generator):
        raise ContractError(
            f"returns {name_of(steps)}, not a generator: write `yield x`"
        )
    try:
        for x in steps:
            if x is not None:  # `drive` reports a yielded None
                if getattr(x, "shape", None) != like.shape:
                    said = f"yields {name_of(x)}, not the model: write `yield x`"
                    raise ContractError(said)
                models.append(to_host(x).copy())
            yield x
    finally:
        steps.close()


def name_of(value: object) -> str:
    """Describe the type or shape of a value for an error message."""
    shape = getattr(value, "shape", None)
    kind = "None" if value is None else f"a value of type {type(value).__name__}"
    return kind if shape is None else f"an array of shape {shape}"

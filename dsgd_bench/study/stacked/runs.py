"""Many training runs of one trial, in as few simulations as possible.

With emulated gradient times, the order of events does not depend on the models' values.
An algorithm that treats all elements alike thus trains each model of a long vector as
if it were alone, and the events are simulated only once. The runs of such a stack share
the delays, the choice of partners and the evaluated samples of the trial's seed.
"""

import gc
import math
from collections import defaultdict
from collections.abc import Callable, Sequence
from itertools import chain
from typing import cast

import numpy as np
from msgspec import structs

from dsgd_bench import problems
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.problems.base import Problem, Stackable, extras_of
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study.simulation import simulate_in_memory
from dsgd_bench.study.stacked.curves import Curve, CurveRecorder
from dsgd_bench.study.stacked.problem import RunSettings, StackedProblem
from dsgd_bench.trace import Shard

MAX_STACK_BYTES = 2**21
"""Size of a stack beyond which its arithmetic costs far more than its events."""

SECONDS_PER_PARAMETER = 1e-8
"""CPU time that a further model of a stack adds to a step of one rank."""


def train(
    trial: Trial,
    runs: Sequence[RunSettings],
    *,
    intervals: int = 1,
    find_end: Callable[[Sequence[Curve]], float] = lambda _: math.inf,
    expected: float = math.inf,
    observe: Callable[[dict[int, Shard]], object] | None = None,
) -> list[Curve]:
    """Simulate a trial with the settings of each run, and return their curves.

    The trial needs a network, and a budget that is not in seconds. See `CurveRecorder`
    for `intervals`, `find_end` and `expected`. Runs may differ in their rates only if
    the algorithm is linear in the gradient, and does not read the rate.
    `observe` receives the shards of each simulation.
    """
    inner = problems.make_for(trial)
    curves = [Curve() for _ in runs]
    for group in _group_runs(trial, inner, runs):
        simulated, stack = _build_stack(trial, inner, [runs[index] for index in group])
        recorder = CurveRecorder(
            simulated,
            stack,
            [curves[index] for index in group],
            intervals=intervals,
            find_end=lambda: find_end(curves),
            expected=expected,
        )
        with np.errstate(all="ignore"):  # divergence is a valid result
            shards = simulate_in_memory(simulated, stack, recorder)
            if observe:
                observe(shards)
        if trial.ranks > 1:
            gc.collect()  # the ranks form reference cycles
    return curves


def can_stack(trial: Trial, problem: Problem) -> bool:
    """Return whether the models of one vector would train as they do alone."""
    return (
        isinstance(problem, Stackable)
        and extras_of(problem).can_stack_seeds
        and ALGORITHMS[trial.algorithm.kind].elementwise
        and not (trial.optimizer.clip or trial.optimizer.uses_torch)
        and not trial.compute.parameters
    )


def _group_runs(
    trial: Trial, problem: Problem, runs: Sequence[RunSettings]
) -> list[list[int]]:
    """Return the indices of the runs of each simulation."""
    optimizer, kind = trial.optimizer, trial.algorithm.kind
    # Otherwise, scaling the gradient differs from scaling the rate.
    mixes_rates = optimizer.kind == "sgd" and not (
        optimizer.weight_decay or optimizer.schedule.warmup_lr
    )
    # An extrapolation reads the plain gradient, and momentum advances once per step.
    mixes_momenta = (
        mixes_rates
        and "extrapolates" not in ALGORITHMS[kind].traits
        and trial.compute.accumulation == 1
    )
    capacity = 1
    if can_stack(trial, problem):
        capacity = MAX_STACK_BYTES // (problem.dimension * problem.dtype.itemsize)
    stacks: dict[tuple[float, float], list[list[int]]] = defaultdict(list)
    for index, run in enumerate(runs):
        shared = 0 if mixes_rates else run.lr, 0 if mixes_momenta else run.momentum
        groups = stacks[shared]
        if not groups or len(groups[-1]) >= capacity:
            groups.append([])
        groups[-1].append(index)
    return list(chain.from_iterable(stacks.values()))


def _build_stack(
    trial: Trial, inner: Problem, runs: Sequence[RunSettings]
) -> tuple[Trial, Problem]:
    """Return the trial and the problem to simulate; shared settings are the trial's."""
    lr, momentum = 1.0, 0.0
    if len({run.momentum for run in runs}) == 1:
        momentum, runs = runs[0].momentum, [run._replace(momentum=0.0) for run in runs]
    if len({run.lr for run in runs}) == 1:
        lr, runs = runs[0].lr, [run._replace(lr=1.0) for run in runs]
    optimizer = structs.replace(
        trial.optimizer, lr=lr, momentum=momentum, reference_batch=0
    )
    trial = structs.replace(trial, optimizer=optimizer)
    if len(runs) == 1:
        trial = structs.replace(trial, seed=runs[0].seed)
        return trial, problems.make_for(trial)
    if trial.network and not trial.network.wire_bytes:
        nbytes = inner.dimension * inner.dtype.itemsize
        network = structs.replace(trial.network, wire_bytes=nbytes)
        trial = structs.replace(trial, network=network)
    return trial, cast(Problem, StackedProblem(trial, cast(Stackable, inner), runs))

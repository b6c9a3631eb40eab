"""Trait contracts, which apply only to algorithms that declare a given trait.

They have the same form as the contracts in `everybody`. The traits are listed in
`dsgd_bench.algorithms.facts.TRAITS`.
"""

from collections.abc import Callable
from itertools import pairwise
from typing import Any

import numpy as np

from dsgd_bench.arrays import Array
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.problems.softmax import Softmax
from dsgd_bench.spec.trial import (
    BudgetSpec,
    OptimizerSpec,
    ProblemSpec,
    SlowdownSpec,
)
from dsgd_bench.testing.broken import ContractError, equal, equal_steps
from dsgd_bench.testing.case import Case
from dsgd_bench.testing.harness import (
    Walk,
    flat,
    mean,
    models_after,
    settled,
    start_of,
    workers,
)
from dsgd_bench.testing.pace import InTurn
from dsgd_bench.testing.ranks import VirtualRanks

MOMENTUM = OptimizerSpec(lr=0.2, momentum=0.9)

ADAMW = OptimizerSpec("adamw", lr=0.02, epsilon=0.01)
"""With a smaller epsilon, the rounding error of a zero gradient causes a full step."""

CLIPPED = OptimizerSpec(lr=0.2, clip=0.1)

OPTIMIZERS = {"momentum": MOMENTUM, "AdamW": ADAMW, "clipping": CLIPPED}

STEPS = (10, 40, 400)
"""Step counts after which consensus is tested. D-PSGD on a ring of eight contracts the
consensus distance by a factor of 0.804 per step: to 0.11 after 10 steps and 0.0002
after 40. Algorithms that mix more slowly need more steps."""


def mean_preserving(case: Case) -> None:
    """Move the mean model by -lr times the mean gradient, even with a straggler."""
    synchronous = case.algorithm.synchronous
    steps = case.steps(5 if synchronous else 7)
    slow = SlowdownSpec() if synchronous else SlowdownSpec("constant", (0,), 3.0)
    walks = case.walk(apart=True, steps=steps, slowdown=slow)
    what = "the step of the mean model"
    for step in range(steps if synchronous else 0):
        moved = models_after(walks, step + 1) - models_after(walks, step)
        gradient = mean([w.gradients[step] for w in workers(walks)])
        equal(what, moved, -0.1 * gradient, 1e-14, step=step + 1)
    moved = settled(walks) - mean([case.start(rank) for rank in range(case.size)])
    gradients = mean([w.spent for w in workers(walks)])
    what = f"the displacement of the mean model after {steps} steps"
    equal(what, moved, -0.1 * gradients, 1e-12, step=steps)


def per_gradient_lr(case: Case) -> None:
    """Apply each gradient separately at lr / workers, or at lr with raw_lr."""
    steps = case.steps(4)
    for raw in (False, True):
        spec = OptimizerSpec(lr=0.1, raw_lr=raw)
        walks = case.walk(slope=lambda *_: 1.0, steps=steps, optimizer=spec)
        n = len(workers(walks))
        times = n if raw else 1
        updates = steps * n
        if "drops" in case.algorithm.traits:  # not every gradient moves the model
            updates = sum(bool((x != y).any()) for x, y in pairwise(walks[-1].models))
        way = start_of(0) - settled(walks)
        what = f"the displacement of the model with raw_lr = {str(raw).lower()}"
        expected = 0.1 * updates / n * times
        equal(what, way, expected + 0 * way, 1e-13 * times, step=steps)


def eventually_identical(case: Case) -> None:
    """Have identical models on all workers once no messages are in flight."""
    steps = case.steps(7)
    slow = SlowdownSpec("constant", ranks=(0,), factor=5.0)
    first, *others = case.walk(steps=steps, slowdown=slow)
    for rank, w in enumerate(others, 1):
        equal("the final model", w.final, first.final, 1e-14, rank=rank, step=steps)


def identical(case: Case) -> None:
    """Have identical models on all workers after every step."""
    first, *others = workers(case.walk(steps=case.steps(6)))
    rounding = 0.0 if case.virtual else 1e-14  # MPI's reduction order may differ
    for rank, w in enumerate(others, 1):
        equal_steps("the model", w.models, first.models, rounding, rank=rank)


def consensus(case: Case) -> None:
    """Converge to the mean of the initial models when all gradients are zero."""
    starts = np.array([start_of(rank) for rank in range(case.size)])
    near = 0.05 * np.abs(starts - mean(starts)).max()
    for graph in case.graphs():
        on = "".join(f" on graph '{name}'" for name in graph.values())
        for steps in STEPS:
            final = _without_gradients(case, steps, graph)
            # the tolerance allows for the rounding of a few averagings per step
            equal(
                f"the mean of all models{on}", mean(final), mean(starts), steps * 3e-15
            )
            left = np.abs(final - mean(starts)).max()
            if left <= near:
                break
        else:
            what = f"the distance of the models from their mean after {steps} steps{on}"
            raise ContractError(what, f"at most {near:.3g}", f"{left:.3g}")


def _without_gradients(case: Case, steps: int, graph: dict[str, str]) -> Array:
    """Return the final models after zero-gradient steps from distinct starts."""
    settings = {**case.algorithm.checked_with, **graph}

    def work(fabric: Fabric) -> Array:
        turns, start = InTurn(steps, fabric, case.algorithm), start_of(fabric.rank)
        return case.walk_on(
            fabric, slope=flat, start=start, budget=turns, settings=settings
        ).final

    return np.array(case.together(work))


def synchronous(case: Case) -> None:
    """Take the same number of steps on all workers under a time budget."""
    # on each rank, about half of the gradients are slowed down
    uneven = SlowdownSpec("transient", factor=3.0, probability=0.5)
    budget = BudgetSpec(seconds=0.1 if case.virtual else 0.02)
    first, *others = workers(case.walk(budget=budget, slowdown=uneven))
    steps = len(first.models) - 1
    for rank, w in enumerate(others, 1):
        equal("the number of steps", len(w.models) - 1, steps, rank=rank)
    if steps < 2:
        raise ContractError("the number of steps", "at least 2", str(steps), rank=0)


def one_batch(case: Case) -> None:
    """Match a single worker that uses the combined batch of all workers."""
    batch, steps = 3, case.steps(14)  # exceeds one epoch (100 samples) on 4+ ranks

    def work(batch: int, optimizer: OptimizerSpec) -> Callable[[Fabric], Walk]:
        def drive(fabric: Fabric) -> Walk:
            problem = Softmax(
                data="generated", samples=100, features=4, classes=3, dtype="float64"
            )
            spec = ProblemSpec("softmax", batch=batch, dtype="float64")
            more: dict[str, Any] = {"start": problem.initial(), "optimizer": optimizer}
            return case.walk_on(fabric, problem=problem, spec=spec, steps=steps, **more)

        return drive

    for name, optimizer in OPTIMIZERS.items():
        many = workers(case.together(work(batch, optimizer)))
        [one] = VirtualRanks().together(1, work(batch * len(many), optimizer))
        for rank, w in enumerate(many):
            what = f"the model with {name}"
            equal_steps(what, w.models, one.models, 1e-12, rank=rank)


def push_sum(case: Case) -> None:
    """Conserve the sums of the push-sum numerators and weights."""
    steps = case.steps(6)
    walks = case.walk(apart=True, slope=flat, steps=steps)
    for rank, w in enumerate(walks):
        if "mass" not in w.state.arrays:
            what = "worker.state has no array 'mass' (the numerator, then the weight)"
            raise ContractError(what, rank=rank)
    mass = np.sum([w.state.arrays["mass"] for w in walks], axis=0)
    starts = np.sum([case.start(rank) for rank in range(case.size)], axis=0)
    within = 1e-14 * steps * case.size
    equal("the sum of all weights", mass[-1], float(case.size), within, step=steps)
    equal("the sum of all numerators", mass[:-1], starts, within, step=steps)


def same_everywhere(case: Case) -> None:
    """Produce the same models on MPI as in the simulator."""
    plain = {"plain", "own-momentum"} & case.algorithm.traits
    spec = OptimizerSpec() if plain else MOMENTUM
    here, there = (
        one.walk(steps=case.steps(8), compute=0.0, optimizer=spec)
        for one in (case, Case(case.kind, case.size))
    )
    for rank, (w, expected) in enumerate(zip(here, there, strict=True)):
        equal_steps("the model", w.models, expected.models, 1e-13, rank=rank)

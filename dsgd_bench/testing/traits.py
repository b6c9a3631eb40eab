"""Trait contracts, which apply only to algorithms that declare a given trait.

They have the same form as the contracts in `universal`. The traits are listed in
`dsgd_bench.algorithms.facts.TRAITS`.
"""

from collections.abc import Callable
from dataclasses import replace
from itertools import pairwise
from typing import Any

import numpy as np

from dsgd_bench.arrays import Array
from dsgd_bench.fabric.base import BITS_PER_BYTE, Fabric
from dsgd_bench.problems.softmax import Softmax
from dsgd_bench.spec.network import CPU_UPDATE, LinkSpec, NetworkSpec, UpdateSpec
from dsgd_bench.spec.trial import BudgetSpec, OptimizerSpec, ProblemSpec, SlowdownSpec
from dsgd_bench.testing.budgets import HeadStartBudget, LockstepBudget
from dsgd_bench.testing.case import Case
from dsgd_bench.testing.harness import (
    RankRecord,
    final_global_model,
    global_model_after,
    initial_model,
    mean,
    worker_records,
    zero_gradient,
)
from dsgd_bench.testing.ranks import TimedRanks, VirtualRanks
from dsgd_bench.testing.violations import (
    ContractError,
    assert_close,
    assert_steps_close,
)

MOMENTUM = OptimizerSpec(lr=0.2, momentum=0.9)

ADAMW = OptimizerSpec("adamw", lr=0.02, epsilon=0.01)
"""With a smaller epsilon, the rounding error of a zero gradient causes a full step."""

CLIPPED = OptimizerSpec(lr=0.2, clip=0.1)

OPTIMIZERS = {"momentum": MOMENTUM, "AdamW": ADAMW, "clipping": CLIPPED}

CONSENSUS_STEPS = (10, 40, 400)
"""Step counts after which consensus is tested. D-PSGD on a ring of eight contracts the
consensus distance by a factor of 0.804 per step: to 0.11 after 10 steps and 0.0002
after 40. Algorithms that mix more slowly need more steps."""

FAIRNESS_MODEL_BYTES, FAIRNESS_GRADIENT_SECONDS = 10**8, 0.087
"""The workload on which fairness is tested, about that of the standard benchmark."""

FAIRNESS_NETWORKS = ((100e9, CPU_UPDATE), (10e9, CPU_UPDATE), (1e9, UpdateSpec()))
"""Bit rates at which a transfer takes about 0.1, 1 and 10 gradient times, each with the
cost of an update, which decides some races for a lock."""

MAX_STEP_RATIO = 3
"""Largest fair ratio of two workers' steps. A worker between two partners that have no
other one takes twice their steps."""


def mean_preserving(case: Case) -> None:
    """Move the mean model by -lr times the mean gradient, even with a straggler."""
    synchronous = case.algorithm.synchronous
    steps = case.steps(5 if synchronous else 7)
    slow = SlowdownSpec() if synchronous else SlowdownSpec("constant", (0,), 3.0)
    records = case.walk(apart=True, steps=steps, slowdown=slow)
    quantity = "the step of the mean model"
    for step in range(steps if synchronous else 0):
        moved = global_model_after(records, step + 1) - global_model_after(
            records, step
        )
        gradient = mean([record.gradients[step] for record in worker_records(records)])
        assert_close(quantity, moved, -0.1 * gradient, 1e-14, step=step + 1)
    moved = final_global_model(records) - mean(
        [case.start(rank) for rank in range(case.size)]
    )
    gradients = mean([record.gradient_sum for record in worker_records(records)])
    quantity = f"the displacement of the mean model after {steps} steps"
    assert_close(quantity, moved, -0.1 * gradients, 1e-12, step=steps)


def per_gradient_lr(case: Case) -> None:
    """Apply each gradient separately at lr / workers, or at lr with raw_lr."""
    steps = case.steps(4)
    for raw in (False, True):
        spec = OptimizerSpec(lr=0.1, raw_lr=raw)
        records = case.walk(slope=lambda *_: 1.0, steps=steps, optimizer=spec)
        n = len(worker_records(records))
        factor = n if raw else 1
        updates = steps * n
        if "drops" in case.algorithm.traits:  # not every gradient moves the model
            updates = sum(bool((x != y).any()) for x, y in pairwise(records[-1].models))
        displacement = initial_model(0) - final_global_model(records)
        quantity = f"the displacement of the model with raw_lr = {str(raw).lower()}"
        expected = 0.1 * updates / n * factor
        assert_close(
            quantity,
            displacement,
            expected + 0 * displacement,
            1e-13 * factor,
            step=steps,
        )


def eventually_identical(case: Case) -> None:
    """Have identical models on all workers once no messages are in flight."""
    steps = case.steps(7)
    slow = SlowdownSpec("constant", ranks=(0,), factor=5.0)
    first, *others = case.walk(steps=steps, slowdown=slow)
    for rank, record in enumerate(others, 1):
        assert_close(
            "the final model", record.final, first.final, 1e-14, rank=rank, step=steps
        )


def identical(case: Case) -> None:
    """Have identical models on all workers after every step."""
    first, *others = worker_records(case.walk(steps=case.steps(6)))
    rounding = 0.0 if case.virtual else 1e-14  # MPI's reduction order may differ
    for rank, record in enumerate(others, 1):
        assert_steps_close(
            "the model", record.models, first.models, rounding, rank=rank
        )


def consensus(case: Case) -> None:
    """Converge to the mean of the initial models when all gradients are zero."""
    starts = np.array([initial_model(rank) for rank in range(case.size)])
    tolerance = 0.05 * np.abs(starts - mean(starts)).max()
    for graph in case.graphs():
        suffix = "".join(f" on graph '{name}'" for name in graph.values())
        for steps in CONSENSUS_STEPS:
            final = _without_gradients(case, steps, graph)
            # the tolerance allows for the rounding of a few averagings per step
            assert_close(
                f"the mean of all models{suffix}",
                mean(final),
                mean(starts),
                steps * 3e-15,
            )
            distance = np.abs(final - mean(starts)).max()
            if distance <= tolerance:
                break
        else:
            quantity = (
                "the distance of the models from their mean "
                f"after {steps} steps{suffix}"
            )
            raise ContractError(quantity, f"at most {tolerance:.3g}", f"{distance:.3g}")


def _without_gradients(case: Case, steps: int, graph: dict[str, str]) -> Array:
    """Return the final models after zero-gradient steps from distinct starts."""
    settings = {**case.algorithm.checked_with, **graph}
    # the last attempt must not depend on the order in which the OS runs the ranks
    is_unordered = not case.virtual and case.algorithm.waits_for == "none"
    is_last = steps == CONSENSUS_STEPS[-1]
    budget_type = HeadStartBudget if is_unordered and is_last else LockstepBudget

    def work(fabric: Fabric) -> Array:
        budget = budget_type(steps, fabric, case.algorithm)
        start = initial_model(fabric.rank)
        return case.walk_on(
            fabric, slope=zero_gradient, start=start, budget=budget, settings=settings
        ).final

    return np.array(case.together(work))


def synchronous(case: Case) -> None:
    """Take the same number of steps on all workers under a time budget."""
    # on each rank, about half of the gradients are slowed down
    slowdown = SlowdownSpec("transient", factor=3.0, probability=0.5)
    budget = BudgetSpec(seconds=0.1 if case.virtual else 0.02)
    first, *others = worker_records(case.walk(budget=budget, slowdown=slowdown))
    steps = len(first.models) - 1
    for rank, record in enumerate(others, 1):
        assert_close("the number of steps", len(record.models) - 1, steps, rank=rank)
    if steps < 2:
        raise ContractError("the number of steps", "at least 2", str(steps), rank=0)


def fair(case: Case) -> None:
    """Starve none of several equally fast workers, on fast and on slow links."""
    networks = FAIRNESS_NETWORKS
    for rate, update in (
        [networks[case.seed % len(networks)]] if case.seed else networks
    ):
        spec = NetworkSpec(
            inter_node=LinkSpec(latency=25e-6, overhead=1e-6, bandwidth=rate),
            wire_bytes=FAIRNESS_MODEL_BYTES,
            update=update,
        )
        timed = replace(case, ranks=TimedRanks(spec, initial_model(0).nbytes))
        transfer_seconds = BITS_PER_BYTE * FAIRNESS_MODEL_BYTES / rate
        budget = BudgetSpec(
            seconds=10 * FAIRNESS_GRADIENT_SECONDS + 60 * transfer_seconds
        )
        records = worker_records(
            timed.walk(compute=FAIRNESS_GRADIENT_SECONDS, variation=0.0, budget=budget)
        )
        # a passive worker sends nothing, so it may be faster by design
        senders = [record for record in records if record.bytes_submitted] or records
        most = max(len(record.gradients) for record in senders)
        for rank, record in enumerate(records):
            if MAX_STEP_RATIO * len(record.gradients) < most:
                raise ContractError(
                    f"the number of gradients on links of {rate / 1e9:g} Gbit/s",
                    f"at least 1/{MAX_STEP_RATIO} of another worker's {most}",
                    str(len(record.gradients)),
                    rank=rank,
                )


def one_batch(case: Case) -> None:
    """Match a single worker that uses the combined batch of all workers."""
    batch, steps = 3, case.steps(14)  # exceeds one epoch (100 samples) on 4+ ranks

    def work(batch: int, optimizer: OptimizerSpec) -> Callable[[Fabric], RankRecord]:
        def run(fabric: Fabric) -> RankRecord:
            problem = Softmax(
                data="generated", samples=100, features=4, classes=3, dtype="float64"
            )
            spec = ProblemSpec("softmax", batch=batch, dtype="float64")
            options: dict[str, Any] = {
                "start": problem.initial(),
                "optimizer": optimizer,
            }
            return case.walk_on(
                fabric, problem=problem, spec=spec, steps=steps, **options
            )

        return run

    for name, optimizer in OPTIMIZERS.items():
        parallel = worker_records(case.together(work(batch, optimizer)))
        [single] = VirtualRanks().together(1, work(batch * len(parallel), optimizer))
        for rank, record in enumerate(parallel):
            quantity = f"the model with {name}"
            assert_steps_close(quantity, record.models, single.models, 1e-12, rank=rank)


def push_sum(case: Case) -> None:
    """Conserve the sums of the push-sum numerators and weights."""
    steps = case.steps(6)
    records = case.walk(apart=True, slope=zero_gradient, steps=steps)
    for rank, record in enumerate(records):
        if "mass" not in record.state.arrays:
            quantity = (
                "worker.state has no array 'mass' (the numerator, then the weight)"
            )
            raise ContractError(quantity, rank=rank)
    mass = np.sum([record.state.arrays["mass"] for record in records], axis=0)
    starts = np.sum([case.start(rank) for rank in range(case.size)], axis=0)
    tolerance = 1e-14 * steps * case.size
    assert_close(
        "the sum of all weights", mass[-1], float(case.size), tolerance, step=steps
    )
    assert_close("the sum of all numerators", mass[:-1], starts, tolerance, step=steps)


def same_everywhere(case: Case) -> None:
    """Produce the same models on MPI as in the simulator."""
    plain = {"plain", "own-momentum"} & case.algorithm.traits
    spec = case.optimizer or (OptimizerSpec() if plain else MOMENTUM)
    on_mpi, simulated = (
        variant.walk(steps=case.steps(8), compute=0.0, optimizer=spec)
        for variant in (case, Case(case.kind, case.size))
    )
    for rank, (record, expected) in enumerate(zip(on_mpi, simulated, strict=True)):
        assert_steps_close(
            "the model", record.models, expected.models, 1e-13, rank=rank
        )

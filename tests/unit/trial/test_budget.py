"""Budgets: runs end on time, without a collective operation."""

import math
from functools import partial
from typing import Any

import pytest

from dsgd_bench.exchanges.termination import TerminationCounters
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import Interconnect, VirtualFabric, World
from dsgd_bench.spec.network import LinkSpec, NetworkSpec
from dsgd_bench.spec.trial import BudgetSpec
from dsgd_bench.trial.budget import Budget
from tests.support.worlds import Ranks

BATCH, EPOCH = 8, 240


def run_until(
    fabric: Fabric, spec: BudgetSpec, *, synchronous: bool, seconds: float
) -> tuple[int, float]:
    """Take steps of `seconds` each until the budget ends; return steps and epochs."""
    with TerminationCounters(fabric) as counters:
        budget = Budget(
            spec,
            counters,
            batch=BATCH,
            epoch=EPOCH,
            workers=counters.size,
            synchronous=synchronous,
        )
        steps, started = 0, fabric.now()
        while budget.allows_step(steps, fabric.now() - started):
            fabric.pause(seconds)
            if synchronous:
                fabric.barrier()
            steps += 1
        return steps, budget.epochs


SYNCHRONOUS = [
    # budget, expected steps per rank with n ranks
    (BudgetSpec(steps=7), lambda n: 7),
    (BudgetSpec(samples=100), lambda n: math.ceil(math.ceil(100 / BATCH) / n)),
    (BudgetSpec(epochs=0.5), lambda n: math.ceil(15 / n)),
    (BudgetSpec(steps=7, samples=8), lambda n: 1),
    (BudgetSpec(steps=7, epochs=100.0), lambda n: 7),
]


@pytest.mark.parametrize(("spec", "expected"), SYNCHRONOUS)
def test_synchronous_run_ends_after_step_limit(
    world: Ranks, size: int, spec: BudgetSpec, expected: Any
) -> None:
    results = world.together(
        size, lambda fabric: run_until(fabric, spec, synchronous=True, seconds=0.0)
    )
    steps = expected(size)
    assert results == [(steps, steps * size * BATCH / EPOCH)] * size


def test_synchronous_ranks_stop_together_on_time_limit(world: Ranks, size: int) -> None:
    spec = BudgetSpec(seconds=0.03)

    def work(fabric: Fabric) -> int:
        seconds = 0.002 * (1 + fabric.rank)
        return run_until(fabric, spec, synchronous=True, seconds=seconds)[0]

    results = world.together(size, work)
    assert len(set(results)) == 1
    # the slowest rank sets the step time; the stop is announced one step ahead
    assert 2 <= results[0] <= 0.03 / (0.002 * size) + 2


def test_first_limit_reached_ends_synchronous_run() -> None:
    spec = BudgetSpec(seconds=1.05, steps=5)
    for seconds, steps in ((0.1, 5), (0.5, 4)):
        ended = World(3).run(
            partial(run_until, spec=spec, synchronous=True, seconds=seconds)
        )
        results = [end[0] for end in ended]
        # rank 0 sees after 1.5 s that time is up, and one more step follows
        assert results == [steps] * 3


def test_asynchronous_ranks_stop_by_own_clock() -> None:
    spec = BudgetSpec(seconds=1.0)

    def work(fabric: VirtualFabric) -> int:
        seconds = 0.03 * (1 + 9 * (fabric.rank == 2))
        return run_until(fabric, spec, synchronous=False, seconds=seconds)[0]

    # reaching one second takes 34 steps of 0.03 s, or 4 steps of 0.3 s
    assert World(3).run(work) == [34, 34, 4]


OVERSHOOT = [
    # budget, gradients that it allows per rank, gradient time in seconds
    (BudgetSpec(steps=50), 50, 0.02),
    (BudgetSpec(samples=8 * 333), 333 / 3, 0.02),
    (BudgetSpec(epochs=100.0), 1000, 1e-4),
    (BudgetSpec(steps=1000), 1000, 1e-4),
]


@pytest.mark.parametrize(("spec", "per_rank", "seconds"), OVERSHOOT)
def test_asynchronous_overshoot_is_at_most_two_reports_per_rank(
    spec: BudgetSpec, per_rank: float, seconds: float
) -> None:
    """A rank reports its count at least once per 1 % of its share of the budget.

    It does not wait for the total, so it only learns the total with its next report.
    """
    size = 3

    def work(fabric: VirtualFabric) -> int:
        own = seconds * (1 + fabric.rank)  # so one rank takes fewer steps
        return run_until(fabric, spec, synchronous=False, seconds=own)[0]

    steps = World(size).run(work)
    report = math.ceil(max(1.0, 0.01 * per_rank))
    assert size * per_rank <= sum(steps) < size * (per_rank + 2 * report)
    assert steps[0] > 1.5 * steps[1] > 1.5 * steps[2]


def test_asynchronous_run_ends_on_mpi(world: Ranks, size: int) -> None:
    spec = BudgetSpec(steps=20)
    results = world.together(
        size, lambda fabric: run_until(fabric, spec, synchronous=False, seconds=1e-3)
    )
    # each rank learns of the end one gradient late, and may start another
    assert size * 20 <= sum(steps for steps, _ in results) < size * 22
    # the rank that reported last knows the total at that time
    last = max(epochs for _, epochs in results)
    assert last >= size * 20 * BATCH / EPOCH


SLOW_ANSWERS = {
    "far": NetworkSpec(inter_node=LinkSpec(latency=0.03)),
    "busy": NetworkSpec(inter_node=LinkSpec(latency=1e-4), progress="none"),
}


@pytest.mark.parametrize("name", SLOW_ANSWERS)
def test_run_ends_on_time_despite_slow_counter_replies(
    name: str,
) -> None:
    """A gradient takes 0.02 s; rank 0 calls MPI once per step, or never responds."""
    size, per_rank = 4, 60

    def work(fabric: VirtualFabric) -> int:
        spec = BudgetSpec(steps=per_rank)
        return run_until(fabric, spec, synchronous=False, seconds=0.02)[0]

    steps = World(size, Interconnect(SLOW_ANSWERS[name], size)).run(work)
    assert size * per_rank <= sum(steps) <= size * (per_rank + 2)


def test_counter_is_unused_if_no_limit_needs_it() -> None:
    """Otherwise the budget's bookkeeping would make all wait for a slow rank 0."""

    class Refusing:
        rank, size, counted = 1, 4, 0

        def count(self, gradients: int, limit: float) -> int:
            raise RuntimeError(f"{gradients} gradients were counted")

    def budget(*, counted: bool = True) -> Budget:
        return Budget(
            BudgetSpec(seconds=1.0),
            Refusing(),  # type: ignore[arg-type]
            batch=1,
            epoch=1,
            workers=2,
            synchronous=False,
            counted=counted,
        )

    alone = budget(counted=False)
    assert all(alone.allows_step(step, 0.1 * step) for step in range(10))
    assert not alone.allows_step(10, 1.0)
    with pytest.raises(RuntimeError, match="1 gradients"):
        budget(counted=True).allows_step(1, 0.1)

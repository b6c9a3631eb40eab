"""Step budgets for contract tests."""

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.testing.budgets import FixedSteps, LockstepBudget


def test_fixed_steps_ignores_elapsed_time():
    assert FixedSteps(2).allows_step(1, 1e9)
    assert not FixedSteps(2).allows_step(2, 0.0)


def test_lockstep_budget_waits_for_slowest_rank():
    def work(fabric):
        fabric.pause(float(fabric.rank))
        assert LockstepBudget(1, fabric, ALGORITHMS["adpsgd"]).allows_step(0, 0.0)
        return fabric.now()

    assert min(World(3).run(work)) >= 2.0

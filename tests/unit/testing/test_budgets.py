"""Step budgets for contract tests."""

import numpy as np
import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.testing.budgets import FixedSteps, HeadStartBudget, LockstepBudget
from dsgd_bench.testing.case import Case
from dsgd_bench.testing.harness import initial_model, zero_gradient
from dsgd_bench.testing.traits import CONSENSUS_STEPS


def test_fixed_steps_ignores_elapsed_time():
    assert FixedSteps(2).allows_step(1, 1e9)
    assert not FixedSteps(2).allows_step(2, 0.0)


def test_lockstep_budget_waits_for_slowest_rank():
    def work(fabric):
        fabric.pause(float(fabric.rank))
        assert LockstepBudget(1, fabric, ALGORITHMS["adpsgd"]).allows_step(0, 0.0)
        return fabric.now()

    assert min(World(3).run(work)) >= 2.0


PATH = {"graph": "erdos-renyi:0.5"}
"""On four ranks, this is the path 2, 0, 3, 1."""


def distance_from_consensus(budget_type, late_ranks):
    """Return the largest distance from the mean if some ranks always start late."""
    case = Case("adpsgd-shared", 4)

    def work(fabric):
        class LateBudget(budget_type):
            def allows_step(self, steps, elapsed):
                is_allowed = super().allows_step(steps, elapsed)
                if fabric.rank in late_ranks:
                    fabric.pause(0.1)
                return is_allowed

        return case.walk_on(
            fabric,
            slope=zero_gradient,
            start=initial_model(fabric.rank),
            budget=LateBudget(CONSENSUS_STEPS[-1], fabric, case.algorithm),
            settings=case.algorithm.checked_with | PATH,
        ).final

    models = np.array(case.together(work))
    return np.abs(models - models.mean(axis=0)).max()


def test_a_fixed_order_of_the_ranks_can_keep_shared_adpsgd_from_an_edge():
    assert distance_from_consensus(LockstepBudget, (0, 3)) > 0.1


@pytest.mark.parametrize("late_ranks", [(0, 3), (1, 2), (0, 1)], ids=str)
def test_with_head_starts_the_order_of_the_ranks_does_not_matter(late_ranks):
    assert distance_from_consensus(HeadStartBudget, late_ranks) < 1e-3

"""Gossip-PGA: a global average in every H-th step, and D-PSGD in the other steps."""

import numpy as np

from dsgd_bench import graphs
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.testing.harness import RankRecord, run_rank
from tests.support.worlds import Ranks


def test_alternates_gossip_and_global_averaging(world: Ranks, size: int) -> None:
    """X <- (X - lr G(X)) W, or the mean of X - lr G(X); a model per row here."""
    every, settings = 3, {"graph": "ring", "every": 3}

    def work(fabric: Fabric) -> RankRecord:
        return run_rank(fabric, "gossip-pga", steps=8, settings=settings)

    records = world.together(size, work)
    models = np.array([w.models for w in records]).swapaxes(0, 1)
    slopes = np.array([w.gradients for w in records]).swapaxes(0, 1)
    mixing = {False: graphs.make("ring", size).weights()}
    mixing[True] = np.full((size, size), 1 / size)
    for step in range(8):
        moved = models[step] - 0.1 * slopes[step]
        expected = mixing[(step + 1) % every == 0] @ moved
        # the same sums in a different order: rounding error
        np.testing.assert_allclose(models[step + 1], expected, rtol=0, atol=1e-14)


def test_global_average_every_step_matches_allreduce(world: Ranks, size: int) -> None:
    def work(fabric: Fabric) -> tuple[RankRecord, RankRecord]:
        actual = run_rank(fabric, "gossip-pga", steps=8, settings={"every": 1})
        return actual, run_rank(fabric, "allreduce", steps=8)

    for actual, reference in world.together(size, work):
        # rounding error from averaging models instead of gradients
        np.testing.assert_allclose(actual.models, reference.models, rtol=0, atol=1e-14)

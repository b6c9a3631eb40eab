"""EF21: the paper's recursion, and convergence where classic error feedback fails."""

from itertools import pairwise
from typing import Any

import numpy as np
import pytest

from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.codecs import CODECS, CodecName
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.spec.trial import OptimizerSpec
from dsgd_bench.testing.harness import RankRecord, run_rank
from tests.algorithms.compressed.test_choco import decoded_rows
from tests.support.worlds import Ranks

LR, DENSITY, STEPS = 0.1, 0.3, 9


@pytest.mark.parametrize("codec", CODECS)
def test_models_follow_paper_recursion(
    world: Ranks, size: int, codec: CodecName
) -> None:
    """c_i = C(g_i - h_i); h_i <- h_i + c_i; h <- h + mean of c_i, for each rank's part.

    The change of h is compressed again before it is sent to all ranks.
    """

    def work(fabric: Fabric) -> RankRecord:
        settings = {"codec": codec, "density": DENSITY}
        return run_rank(fabric, "ef21", steps=STEPS, settings=settings)

    records = world.together(size, work)
    x = records[0].models[0]
    known, sent = np.zeros((size, x.size)), np.zeros(x.size)
    ends = [x.size * k // size for k in range(size + 1)]
    for step in range(STEPS):
        gradients = np.array([record.gradients[step] for record in records])
        for start, end in pairwise(ends):
            part = slice(start, end)
            if size == 1:  # nothing is sent
                known[:], sent = gradients, gradients[0]
                continue
            known[:, part] += decoded_rows(
                codec, gradients[:, part] - known[:, part], step
            )
            increment = known[:, part].mean(axis=0) - sent[part]
            sent[part] += decoded_rows(codec, increment[np.newaxis], step)[0]
        x = x - LR * sent
        for record in records:
            # the sign codec's scale is single precision and may round either way
            np.testing.assert_allclose(record.models[step + 1], x, rtol=0, atol=1e-8)


def distance_from_optimum(kind: str) -> float:
    """Return the distance from the optimum with top-k on heterogeneous quadratics."""
    centers = [3 * np.cos(np.arange(7) + 2 * rank) for rank in range(3)]

    def slope(rank: int, step: int, x: Array) -> Array:
        return 0.5 * (x - centers[rank])

    def work(fabric: Fabric) -> RankRecord:
        options: dict[str, Any] = {"slope": slope, "optimizer": OptimizerSpec(lr=0.2)}
        settings = {"codec": "topk", "density": 0.4}
        return run_rank(
            fabric, kind, steps=150, compute=0.0, settings=settings, **options
        )

    final = World(3).run(work)[0].final
    return float(np.abs(final - np.mean(centers, axis=0)).max())


def test_topk_converges_on_non_iid_data() -> None:
    """Classic error feedback oscillates, because the local gradients do not vanish."""
    assert distance_from_optimum("ef21") < 1e-5
    assert distance_from_optimum("allreduce-compressed") > 1e-2

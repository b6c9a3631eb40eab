"""PowerSGD: exactness at full rank, traffic at low rank, and error feedback."""

import tracemalloc
from functools import partial
from itertools import pairwise
from math import prod
from typing import Any

import numpy as np
import pytest

from dsgd_bench.arrays import Array
from dsgd_bench.arrays.rng import generator
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.collective.low_rank_allreduce import (
    LowRankAllReduce,
    LowRankFactors,
)
from dsgd_bench.exchanges.collective.low_rank_buckets import low_rank_buckets
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import Interconnect, World
from dsgd_bench.spec.network import NetworkSpec
from dsgd_bench.testing.harness import (
    RankRecord,
    ScriptedProblem,
    initial_model,
    quadratic_gradient,
    run_rank,
)
from tests.support.worlds import Ranks

SHAPES = ((6, 5), (5,), (3, 4, 2), (2, 2), ())
"""A weight, a bias, a convolution, a weight too small to factorize, and a scalar."""


def run(world: Ranks, size: int, r: int, steps: int = 9) -> list[RankRecord]:
    def work(fabric: Fabric) -> RankRecord:
        return run_rank(fabric, "powersgd", steps=steps, settings={"r": r})

    return world.together(size, work)


def test_full_rank_matches_allreduce(world: Ranks, size: int) -> None:
    reference = world.together(
        size, lambda fabric: run_rank(fabric, "allreduce", steps=9)
    )
    for actual, other in zip(run(world, size, 3), reference, strict=True):
        # seven elements form a matrix with three rows; rounding error of products
        np.testing.assert_allclose(actual.models, other.models, rtol=0, atol=1e-13)


def test_model_reflects_all_gradients_except_residuals(world: Ranks, size: int) -> None:
    """x_T = x_0 - lr (sum of mean gradients - mean e_i), whatever the rank."""
    records = run(world, size, 1)
    spent = np.mean([record.gradient_sum for record in records], axis=0)
    lost = np.mean(
        [record.state.arrays["lost"][: spent.size] for record in records], axis=0
    )
    assert np.abs(lost).max() > 1e-3
    for record in records:
        expected = record.models[0] - 0.1 * (spent - lost)
        np.testing.assert_allclose(record.models[-1], expected, rtol=0, atol=1e-13)


@pytest.mark.slow
def test_residuals_stay_small_on_non_iid_data() -> None:
    """An error measured against the mean would grow on each rank with every step."""

    def slope(rank: int, step: int, x: Array) -> Array:
        return 0.5 * (x - 3 * np.cos(np.arange(x.size) + 2 * rank))

    def lost(steps: int) -> float:
        def work(fabric: Fabric) -> float:
            record = run_rank(
                fabric, "powersgd", slope=slope, steps=steps, settings={"r": 1}
            )
            return float(np.abs(record.state.arrays["lost"]).max())

        return max(World(4).run(work))

    assert lost(400) < 3 * lost(100)


# --- by layer


def by_layer(world: Ranks, size: int, r: int, buckets: int = 0) -> list[RankRecord]:
    """Run layer-wise PowerSGD on a model with `SHAPES`."""

    def work(fabric: Fabric) -> RankRecord:
        start = initial_model(0, sum(map(prod, SHAPES)))
        problem = ScriptedProblem(fabric.rank, start, quadratic_gradient)
        problem.shapes = SHAPES
        options: dict[str, Any] = {"problem": problem, "steps": 5}
        return run_rank(
            fabric,
            "powersgd",
            settings={"r": r, "by_layer": True, "buckets": buckets},
            **options,
        )

    return world.together(size, work)


@pytest.mark.parametrize("buckets", [0, 8])
def test_by_layer_compresses_each_weight_separately(
    world: Ranks, size: int, buckets: int
) -> None:
    """Apply the paper's Algorithms 1 and 2 per matrix, and all-reduce the rest."""
    records = by_layer(world, size, 2, buckets)
    x = records[0].models[0].copy()
    start = generator(0, "low rank").standard_normal(2 * (5 + 8))
    weights = [(slice(0, 30), 6, 5), (slice(35, 59), 3, 8)]
    factors = [start[:10].reshape(5, 2), start[10:].reshape(8, 2)]
    errors = [np.zeros((size, 6, 5)), np.zeros((size, 3, 8))]
    for step in range(5):
        gradients = np.array([record.gradients[step] for record in records])
        moved = gradients.mean(axis=0)
        for k, (part, rows, columns) in enumerate(weights):
            m = gradients[:, part].reshape(size, rows, columns) + errors[k]
            p, _ = np.linalg.qr(m.mean(axis=0) @ factors[k])
            own = m.transpose(0, 2, 1) @ p
            factors[k] = own.mean(axis=0)
            errors[k] = m - p @ own.transpose(0, 2, 1)
            moved[part] = (p @ factors[k].T).reshape(-1)
        x -= 0.1 * moved
        for record in records:
            # rounding error of products of five steps
            np.testing.assert_allclose(record.models[step + 1], x, rtol=0, atol=1e-13)


@pytest.mark.parametrize("buckets", [0, 2])
def test_compression_starts_after_plain_steps_also_in_a_resumed_run(buckets) -> None:
    settings = {"start": 3, "buckets": buckets}
    whole = run_shaped(SHAPES, 5, **settings)
    for step in range(5):
        mean = np.mean([record.gradients[step] for record in whole], axis=0)
        plain = whole[0].models[step] - 0.1 * mean
        assert np.allclose(whole[0].models[step + 1], plain) == (step < 3)
    resumed = run_shaped(SHAPES, 5, run_shaped(SHAPES, 2, **settings), **settings)
    np.testing.assert_array_equal(resumed[0].final, whole[0].final)


def test_by_layer_sends_factors_and_small_tensors(world: Ranks) -> None:
    """With r = 2: factors of 2 (6 + 5) and 2 (3 + 8), and 5 + 4 + 1 uncompressed."""
    for record in by_layer(world, world.max_ranks, 2):
        assert (record.column("bytes_out") == 8 * (22 + 22 + 10)).all()
        assert (record.column("messages_out") == 2).all()


def test_by_layer_matches_allreduce_if_factors_are_no_smaller(world: Ranks) -> None:
    records = by_layer(world, world.max_ranks, 3)
    for step in range(5):
        mean = np.mean([record.gradients[step] for record in records], axis=0)
        for record in records:
            expected = record.models[step] - 0.1 * mean
            np.testing.assert_allclose(
                record.models[step + 1], expected, rtol=0, atol=1e-14
            )
        assert (records[0].column("messages_out") == 1).all()


def test_factor_size_grows_with_square_root_of_model_size() -> None:
    """A 10 x 10 model that represents 100 x 100 sends the larger model's factors."""

    def work(fabric: Fabric, length: int) -> tuple[float, float]:
        mean = LowRankAllReduce(fabric, np.zeros(length), 2, CheckpointState())
        started = fabric.now()
        mean.average(np.ones(length))
        traffic = fabric.ledger.traffic
        return traffic.bytes_out * traffic.scale, fabric.now() - started

    def sent(length: int, wire_bytes: int) -> list[tuple[float, float]]:
        spec = NetworkSpec(wire_bytes=wire_bytes)
        network = Interconnect(spec, 3, model_bytes=8 * length)
        return World(3, network).run(partial(work, length=length))

    large = sent(100 * 100, 0)
    assert large[0][0] == 8 * (200 + 200)
    np.testing.assert_allclose(sent(10 * 10, 8 * 100 * 100), large, rtol=1e-12)


def test_buckets_halve_and_start_as_soon_as_they_are_ready() -> None:
    """Two ranks send each factor once, and those of a proxy grow with a square root."""
    shapes, sizes = [(10, 10)] * 8, range(800, -1, -100)

    def work(fabric: Fabric) -> list[float]:
        x, traffic, sent = np.ones(800), fabric.ledger.traffic, []
        factors = LowRankFactors(fabric, x, 1, CheckpointState(), shapes)
        with low_rank_buckets(fabric, x, factors, 8) as averaging, averaging as ready:
            for stop, start in pairwise(sizes):
                ready(slice(start, stop))
                fabric.pause(1.0)
                sent.append(traffic.bytes_out * traffic.scale)
        np.testing.assert_allclose(x, 1.0)
        return sent

    network = Interconnect(NetworkSpec(wire_bytes=640_000), 2, model_bytes=6400)
    layers_sent = np.array([0, 0, 0, 4, 4, 6, 7, 8])
    for sent in World(2, network).run(work):
        np.testing.assert_allclose(sent, layers_sent * 8 * (100 + 100))


def test_step_allocates_no_layer_sized_buffer() -> None:
    def work(fabric: Fabric) -> float:
        g = np.cos(np.arange(300 * 300 + 300.0))
        mean = LowRankAllReduce(fabric, g, 2, CheckpointState(), [(300, 300), (300,)])
        mean.average(g)
        tracemalloc.start()
        mean.average(g)
        peak = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
        return peak / g.nbytes

    assert World(1).run(work)[0] < 0.1


# --- the default form, and rule 1


def run_shaped(shapes, steps, before=(None, None), **settings):
    def work(fabric: Fabric) -> RankRecord:
        earlier = before[fabric.rank]
        start = earlier.final if earlier else initial_model(0, sum(map(prod, shapes)))
        problem = ScriptedProblem(fabric.rank, start, quadratic_gradient)
        problem.shapes = shapes
        options = {"problem": problem, "steps": steps, "before": earlier}
        return run_rank(fabric, "powersgd", settings={"r": 1, **settings}, **options)

    return World(2).run(work)


@pytest.mark.parametrize(
    ("shapes", "layered"), [(SHAPES, True), (((40,), (9,)), False)]
)
def test_default_is_by_layer_if_there_are_matrices(shapes, layered) -> None:
    actual = run_shaped(shapes, 8, run_shaped(shapes, 3))[0].final
    np.testing.assert_array_equal(
        actual, run_shaped(shapes, 8, by_layer=layered)[0].final
    )
    assert (actual != run_shaped(shapes, 8, by_layer=not layered)[0].final).any()


def test_default_continues_a_state_of_rule_1_as_one_matrix() -> None:
    saved = run_shaped(SHAPES, 3, by_layer=False)
    assert saved[0].state.arrays.keys() == {"gradients", "lost", "right factor"}
    actual = run_shaped(SHAPES, 8, run_shaped(SHAPES, 5, saved))[0].final
    np.testing.assert_array_equal(
        actual, run_shaped(SHAPES, 8, by_layer=False)[0].final
    )

"""Both forms of D-PSGD, compared with the matrix recursion and exact fixed points."""

from typing import Any

import numpy as np
import pytest

from dsgd_bench import graphs
from dsgd_bench.arrays import Array
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.spec.trial import OptimizerSpec
from dsgd_bench.testing.harness import (
    RankRecord,
    initial_model,
    run_rank,
    zero_gradient,
)
from tests.support.worlds import Ranks

LR, CURVATURE = 0.2, 0.7
FORMS = ("dpsgd", "dpsgd-atc")

for_each_algorithm = pytest.mark.parametrize("kind", FORMS)


def local_optima(size: int) -> Array:
    return np.array([np.cos(np.arange(7) + rank) for rank in range(size)])


def quadratic_gradients(rank: int, step: int, x: Array) -> Array:
    """f_i(x) = a/2 ||x - c_i||^2."""
    return CURVATURE * (x - np.cos(np.arange(x.size) + rank))


def run(
    world: Any, size: int, kind: str, *, graph: str, **more: Any
) -> list[RankRecord]:
    def work(fabric: Fabric) -> RankRecord:
        options: dict[str, Any] = {"slope": quadratic_gradients, "steps": 12} | more
        return run_rank(
            fabric,
            kind,
            settings={"graph": graph},
            optimizer=OptimizerSpec(lr=LR),
            start=initial_model(fabric.rank),
            **options,
        )

    return world.together(size, work)


def stack_models(records: list[RankRecord]) -> Array:
    """Return all models, shape (steps + 1, ranks, dim)."""
    return np.array([w.models for w in records]).swapaxes(0, 1)


@pytest.mark.parametrize(
    "graph",
    ["ring", "complete", "star", "torus", "one-peer-random:5", "one-peer-exact"],
)
@for_each_algorithm
@pytest.mark.slow
def test_models_follow_the_matrix_recursion(
    world: Ranks, size: int, kind: str, graph: str
) -> None:
    """X <- X W - lr G(X), or X <- (X - lr G(X)) W; X has a model per row here."""
    result = stack_models(run(world, size, kind, graph=graph))
    near = graphs.make(graph, size)
    x = result[0]
    for step in range(1, len(result)):
        w = near.weights(step - 1)
        g = CURVATURE * (x - local_optima(size))
        x = w @ x - LR * g if kind == "dpsgd" else w @ (x - LR * g)
        # rounding error of a dozen steps on models of order one
        np.testing.assert_allclose(result[step], x, rtol=0, atol=1e-13)


def test_adapt_then_combine_on_complete_graph_matches_allreduce(
    world: Ranks, size: int
) -> None:
    def work(fabric: Fabric) -> tuple[RankRecord, RankRecord]:
        actual = run_rank(
            fabric,
            "dpsgd-atc",
            slope=quadratic_gradients,
            settings={"graph": "complete"},
        )
        return actual, run_rank(fabric, "allreduce", slope=quadratic_gradients)

    for actual, reference in world.together(size, work):
        # rounding error from averaging models instead of gradients
        np.testing.assert_allclose(actual.models, reference.models, rtol=0, atol=1e-14)


@for_each_algorithm
def test_consensus_distance_contracts_by_spectral_gap(
    world: Ranks, size: int, kind: str
) -> None:
    result = stack_models(run(world, size, kind, graph="ring", slope=zero_gradient))
    apart = ((result - result.mean(axis=1, keepdims=True)) ** 2).sum(axis=(1, 2))
    second = 1 - graphs.make("ring", size).spectral_gap()
    # allow for rounding error, even where one averaging reaches consensus
    assert (apart[1:] <= second**2 * apart[:-1] * (1 + 1e-9) + 1e-28).all()


@pytest.mark.parametrize("graph", ["ring", "star"])
@pytest.mark.parametrize("size", [2, 3, 5, 8])
@for_each_algorithm
@pytest.mark.slow
def test_fixed_points_on_quadratics_match_closed_forms(
    kind: str, size: int, graph: str
) -> None:
    """The mean is exact; along every eigenvector of W the models differ by O(lr)."""

    def work(fabric: Fabric) -> RankRecord:
        optimizer = OptimizerSpec(lr=LR)
        options: dict[str, Any] = {"optimizer": optimizer, "settings": {"graph": graph}}
        return run_rank(
            fabric, kind, slope=quadratic_gradients, steps=400, compute=0.0, **options
        )

    final = np.array([w.final for w in World(size).run(work)])
    eigenvalues, vectors = np.linalg.eigh(graphs.make(graph, size).weights())
    step = LR * CURVATURE
    projected = vectors.T @ local_optima(size)
    gain = {
        "dpsgd": step / (1 - eigenvalues + step),
        "dpsgd-atc": step * eigenvalues / (1 - (1 - step) * eigenvalues),
    }[kind]
    # 0.86**400 of the initial error remains, plus rounding error
    np.testing.assert_allclose(
        vectors.T @ final, gain[:, None] * projected, rtol=0, atol=1e-12
    )
    np.testing.assert_allclose(
        final.mean(axis=0), local_optima(size).mean(axis=0), rtol=0, atol=1e-12
    )


@pytest.mark.slow
def test_unequal_curvatures_bias_mean_by_order_of_lr() -> None:
    """With different curvatures a_i, halving lr halves the error of the mean."""
    size = 4

    def slope(rank: int, step: int, x: Array) -> Array:
        return (0.3 + 0.2 * rank) * (x - np.cos(np.arange(x.size) + rank))

    def error(lr: float) -> float:
        def work(fabric: Fabric) -> RankRecord:
            options: dict[str, Any] = {
                "optimizer": OptimizerSpec(lr=lr),
                "settings": {"graph": "ring"},
            }
            return run_rank(
                fabric, "dpsgd", slope=slope, steps=900, compute=0.0, **options
            )

        final = np.mean([w.final for w in World(size).run(work)], axis=0)
        a = 0.3 + 0.2 * np.arange(size)
        optimum = (a[:, None] * local_optima(size)).sum(axis=0) / a.sum()
        return float(np.abs(final - optimum).max())

    coarse, fine = error(0.08), error(0.04)
    assert coarse > 1e-4
    assert 0.4 < fine / coarse < 0.6


def test_paper_form_overlaps_exchange_with_gradient() -> None:
    """A 5 ms transfer is free during a 20 ms gradient, but adds 5 ms after it."""

    def step_of(kind: str) -> float:
        def work(fabric: Fabric) -> float:
            options: dict[str, Any] = {"compute": 0.02, "settings": {"graph": "ring"}}
            return float(
                run_rank(fabric, kind, steps=5, **options).column("duration").mean()
            )

        from dsgd_bench.fabric.virtual.fabric import AdversarialNetwork

        return max(World(4, AdversarialNetwork(latency=5e-3)).run(work))

    assert step_of("dpsgd") == pytest.approx(0.020, rel=0.02)
    assert step_of("dpsgd-atc") == pytest.approx(0.025, rel=0.02)


@for_each_algorithm
def test_waiting_is_attributed_to_late_neighbor(kind: str) -> None:
    def work(fabric: Fabric) -> RankRecord:
        from dsgd_bench.spec.trial import SlowdownSpec

        slow = SlowdownSpec("constant", ranks=(1,), factor=4.0)
        options: dict[str, Any] = {
            "slowdown": slow,
            "compute": 0.01,
            "settings": {"graph": "ring"},
        }
        return run_rank(fabric, kind, steps=6, **options)

    records = World(4).run(work)
    for rank in (0, 2):
        assert (records[rank].column("waited_for")[1:] == 1).all()
        # in the steady state a step lasts 40 ms, of which 10 are computing
        waiting = records[rank].column("waiting")[2:]
        np.testing.assert_allclose(waiting, 0.03, rtol=0.02)
    assert records[1].column("waiting").sum() < 1e-4

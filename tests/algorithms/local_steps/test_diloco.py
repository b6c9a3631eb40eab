"""DiLoCo, SlowMo and Streaming DiLoCo: the outer step, whole and in fragments."""

from typing import Any

import numpy as np
import pytest

from dsgd_bench.arrays import Array
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.fabric.virtual.flow_network import create_interconnect
from dsgd_bench.spec.network import LinkSpec, NetworkSpec
from dsgd_bench.spec.trial import AlgorithmSpec, BudgetSpec, ProblemSpec, Trial
from dsgd_bench.testing.harness import RankRecord, run_rank
from dsgd_bench.testing.ranks import RankBackend, VirtualRanks
from dsgd_bench.tools.tuning.ranges import declared_space

PLAIN: dict[str, Any] = {"outer_lr": 1.0, "outer_momentum": 0.0}


def run(
    world: RankBackend, size: int, kind: str, steps: int = 13, **settings: Any
) -> Array:
    """Return the models of all ranks, shape (ranks, steps + 1, dim)."""

    def work(fabric: Fabric) -> RankRecord:
        return run_rank(fabric, kind, steps=steps, settings=settings)

    return np.array([record.models for record in world.together(size, work)])


def test_unit_outer_lr_matches_local_sgd(world: RankBackend, size: int) -> None:
    actual = run(world, size, "diloco", every=4, **PLAIN)
    reference = run(world, size, "localsgd", every=4)
    # z - mean(z - x) instead of mean(x): rounding error
    np.testing.assert_allclose(actual, reference, rtol=0, atol=1e-14)


def test_outer_step_every_step_matches_allreduce(world: RankBackend, size: int) -> None:
    actual = run(world, size, "diloco", every=1, **PLAIN)
    reference = run(world, size, "allreduce")
    np.testing.assert_allclose(actual, reference, rtol=0, atol=1e-14)


@pytest.mark.parametrize("nesterov", [False, True])
def test_outer_optimizer_matches_reference(
    world: RankBackend, size: int, nesterov: bool
) -> None:
    """Descend the mean pseudo-gradient; a published version had the wrong sign."""
    every, a, mu = 3, 0.7, 0.9
    settings: dict[str, Any] = {
        "outer_lr": a,
        "outer_momentum": mu,
        "nesterov": nesterov,
    }
    models = run(world, size, "diloco", every=every, **settings)

    def work(fabric: Fabric) -> RankRecord:
        return run_rank(
            fabric, "diloco", steps=13, settings={"every": every, **settings}
        )

    gradients = np.array([record.gradients for record in world.together(size, work)])
    z = models[0, 0]
    u = np.zeros_like(z)
    for step in range(every, 13, every):
        taken = gradients[:, step - every : step].sum(axis=1)
        d = 0.1 * taken.mean(axis=0)  # lr times each worker's summed gradients
        u = mu * u + d
        z = z - a * (d + mu * u if nesterov else u)
        # rounding error of a dozen steps on models of order one
        np.testing.assert_allclose(models[:, step], np.array([z] * size), atol=1e-13)


def test_fragments_are_synchronized_in_turn(world: RankBackend, size: int) -> None:
    """Seven elements form fragments of 2, 2 and 3; one is averaged every two steps."""
    models = run(world, size, "diloco", every=6, fragments=3, **PLAIN)
    parts = {2: slice(0, 2), 4: slice(2, 4), 6: slice(4, 7)}
    for step in range(1, 13):
        due = parts.get((step - 1) % 6 + 1, slice(0, 0))
        apart = np.abs(models[:, step] - models[0, step]).max(axis=0)
        assert (apart[due] <= 1e-14).all()
        if size > 1:
            assert (np.delete(apart, range(7)[due]) > 1e-4).all()


def test_deferred_all_reduce_uses_values_from_its_start(
    world: RankBackend, size: int
) -> None:
    """Each worker adopts z from `tau` steps ago, minus the steps it has taken since."""
    models = run(world, size, "diloco", every=4, tau=2, **PLAIN)
    for rank in range(size):
        expected = models[:, 4].mean(axis=0)
        np.testing.assert_allclose(models[rank, 6], expected, rtol=0, atol=1e-14)
    if size > 1:
        assert np.ptp(models[:, 5], axis=0).max() > 1e-3


def test_workers_that_keep_local_model_never_agree() -> None:
    models = run(VirtualRanks(), 4, "diloco", every=2, alpha=1.0, **PLAIN)
    alone = run(VirtualRanks(), 4, "localsgd", every=10**6)
    np.testing.assert_allclose(models, alone, rtol=0, atol=1e-14)


COMPRESSED: dict[str, Any] = {"every": 4, "fragments": 2, "density": 0.3, **PLAIN}


@pytest.mark.parametrize("tau", [0, 1, 3])
@pytest.mark.parametrize("codec", ["int4", "topk", "stride"])
def test_compression_loses_nothing_but_its_residuals(world, size, codec, tau) -> None:
    """With outer_lr 1, z has moved by all pseudo-gradients, less the errors kept."""
    settings = {**COMPRESSED, "fragments": 1, "codec": codec, "tau": tau}
    records = world.together(
        size, lambda f: run_rank(f, "diloco", steps=12 + tau, settings=settings)
    )
    spent = np.mean(
        [
            r.models[k - 4 + tau * (k > 4)]
            - (r.models[k - 1] - 0.1 * r.gradients[k - 1])
            for r in records
            for k in (4, 8, 12)
        ],
        axis=0,
    )
    states = [record.state.arrays for record in records]
    lost = np.mean([state["slice 0 lost"] for state in states], axis=0)
    lost += np.concatenate([state["slice 0 lost of mean"] for state in states])
    assert size == 1 or np.abs(lost).max() > 1e-9
    for record in records:
        moved = record.models[0] - record.final
        np.testing.assert_allclose(moved, 3 * spent - lost, rtol=0, atol=1e-13)


@pytest.mark.parametrize("tau", [0, 3])
@pytest.mark.parametrize("codec", ["int4", "stride"])
def test_compressed_run_resumes_exactly(codec, tau) -> None:
    settings = {**COMPRESSED, "codec": codec, "tau": tau}

    def walk(steps, before=(None,) * 3):
        return World(3).run(
            lambda f: run_rank(
                f, "diloco", steps=steps, settings=settings, before=before[f.rank]
            )
        )

    for whole, resumed in zip(walk(15), walk(15, walk(7)), strict=True):
        np.testing.assert_array_equal(resumed.final, whole.final)


def test_int4_sends_an_eighth_and_tau_hides_the_transfer() -> None:
    network = NetworkSpec(inter_node=LinkSpec(bandwidth=1e7))

    def measure(**settings):
        def work(fabric):
            options = {"start": np.ones(3072, np.float32), "steps": 12, "compute": 0.01}
            record = run_rank(fabric, "diloco", settings=settings, **options)
            return record.bytes_submitted, record.column("duration").sum()

        links = create_interconnect(network, 3, model_bytes=4 * 3072)
        return World(3, links).run(work)[0]

    compressed = 2 * (2 / 3) * 3072 * 4 * 17 / 128
    for tau in (0, 1):
        sent, seconds = measure(every=4, codec="int4", tau=tau)
        assert sent == pytest.approx(3 * compressed)
        exposed = 0 if tau else 3 * 8 * compressed / 1e7
        assert seconds == pytest.approx(0.12 + exposed, abs=3e-4)


def test_search_covers_streaming_and_a_tenth_of_the_run() -> None:
    trial = Trial(
        ranks=8,
        algorithm=AlgorithmSpec("diloco"),
        problem=ProblemSpec("quadratic"),
        budget=BudgetSpec(steps=1500),
    )
    ranges, _ = declared_space(trial)
    assert ranges["algorithm.every"].high == ranges["algorithm.every"].maximum == 150
    assert {"algorithm.tau", "algorithm.fragments"} <= ranges.keys()

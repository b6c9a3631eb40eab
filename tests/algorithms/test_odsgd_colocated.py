"""Colocated OD-SGD takes the steps of `odsgd`, or extrapolates the global model."""

import numpy as np
import pytest

from dsgd_bench.arrays import one_step_delay, updates
from dsgd_bench.exchanges.collective import pipelined_allreduce
from dsgd_bench.exchanges.collective.pipelined_allreduce import (
    MIN_PIECE_BYTES,
    PipelinedAllReduce,
)
from dsgd_bench.fabric.virtual.fabric import AdversarialNetwork, World
from dsgd_bench.spec.trial import BudgetSpec, OptimizerSpec, ScheduleSpec
from dsgd_bench.testing.harness import (
    SAMPLES,
    initial_model,
    quadratic_gradient,
    run_rank,
)

DROP = ScheduleSpec("step", at=(11.5 / SAMPLES,))

OPTIMIZERS = {
    "plain": OptimizerSpec(lr=0.2),
    "momentum": OptimizerSpec(lr=0.1, momentum=0.9),
    "scheduled": OptimizerSpec(
        lr=0.1,
        momentum=0.8,
        nesterov=True,
        weight_decay=0.05,
        schedule=DROP,
    ),
}
EXTRAPOLATED = {
    "adamw": OptimizerSpec("adamw", lr=0.05, weight_decay=0.1, schedule=DROP),
    "clipped adamw": OptimizerSpec("adamw", lr=0.05, clip=0.5, schedule=DROP),
    "clipped sgd": OptimizerSpec(lr=0.1, momentum=0.9, clip=0.5, schedule=DROP),
}
SETTINGS = {
    "adaptive": {"warmup": 0},
    "constant": {"warmup": 2, "local": "constant", "strength": 0.5, "local_lr": 0.7},
    "plain": {"warmup": 1, "local": "none"},
    "with memory": {"warmup": 2, "memory": 0.9},
}


def run(kind, size, network=None, **options):
    return World(size, network).run(lambda fabric: run_rank(fabric, kind, **options))


@pytest.mark.parametrize("workers", [1, 2, 3])
@pytest.mark.parametrize("optimizer", OPTIMIZERS)
@pytest.mark.parametrize("settings", SETTINGS)
def test_models_equal_those_with_a_separate_server(workers, optimizer, settings):
    options = {
        "settings": SETTINGS[settings],
        "optimizer": OPTIMIZERS[optimizer],
        "budget": BudgetSpec(steps=14),
    }
    *expected, server = run("odsgd", workers + 1, **options)
    actual = run("odsgd-colocated", workers, **options)
    for record, reference in zip(actual, expected, strict=True):
        np.testing.assert_allclose(record.models, reference.models, rtol=0, atol=1e-13)
        np.testing.assert_allclose(record.final, server.final, rtol=0, atol=1e-13)
        np.testing.assert_array_equal(
            *(r.column("staleness") for r in (record, reference))
        )


@pytest.mark.parametrize("kind", ["odsgd", "odsgd-colocated"])
def test_single_rank_applies_a_late_gradient_at_the_rate_of_its_step(kind):
    options = {
        "settings": SETTINGS["adaptive"],
        "optimizer": OPTIMIZERS["scheduled"],
        "budget": BudgetSpec(steps=14),
    }
    [alone], [worker, _] = run(kind, 1, **options), run("odsgd", 2, **options)
    np.testing.assert_array_equal(alone.models, worker.models)


@pytest.mark.parametrize("chunks", [1, 3, 100])
def test_final_model_holds_every_gradient_once(chunks):
    records = run(
        "odsgd-colocated", 3, steps=5, settings={"warmup": 0, "chunks": chunks}
    )
    spent = np.mean([record.gradient_sum for record in records], axis=0)
    for record in records:
        expected = initial_model(0) - OptimizerSpec().lr * spent
        np.testing.assert_allclose(record.final, expected, rtol=0, atol=1e-14)


def extrapolated_models(spec, workers, steps, warmup, local_lr):
    """Return all local models and the final global one, from the formulas alone."""
    x = previous = initial_model(0)
    models, m, v = [x], 0.0, 0.0
    for k in range(steps):
        g = np.mean([quadratic_gradient(i, k, models[k]) for i in range(workers)], 0)
        g *= min(1.0, (spec.clip or np.inf) / np.linalg.norm(g))
        if spec.kind == "sgd":
            direction = m = spec.momentum * m + g
        else:
            m, v = 0.9 * m + 0.1 * g, 0.999 * v + 0.001 * g * g
            root = np.sqrt(v / (1 - 0.999 ** (k + 1))) + 1e-8
            direction = m / (1 - 0.9 ** (k + 1)) / root + spec.weight_decay * x
        lr = spec.lr * (0.1 if k * workers > 11.5 else 1.0)
        ahead = x + local_lr * (x - previous)
        previous, x = x, x - lr * direction
        models.append(x if k < warmup else ahead)
    return models, x


@pytest.mark.parametrize("workers", [1, 2, 3, 4])
@pytest.mark.parametrize("optimizer", EXTRAPOLATED)
@pytest.mark.parametrize(("warmup", "local_lr"), [(0, 1.0), (2, 0.7)])
def test_adam_and_clipping_repeat_the_global_step(workers, optimizer, warmup, local_lr):
    spec, settings = EXTRAPOLATED[optimizer], {"warmup": warmup, "local_lr": local_lr}
    options = {"settings": settings, "optimizer": spec, "budget": BudgetSpec(steps=14)}
    models, final = extrapolated_models(spec, workers, 14, warmup, local_lr)
    for record in run("odsgd-colocated", workers, **options):
        np.testing.assert_allclose(record.models, models, rtol=0, atol=1e-13)
        np.testing.assert_allclose(record.final, final, rtol=0, atol=1e-13)


@pytest.mark.parametrize("workers", [1, 2, 3, 4])
def test_adamw_resumes_bit_for_bit_after_every_step(workers):
    adamw = OptimizerSpec("adamw", lr=0.05, weight_decay=0.1, clip=0.5)
    options = {"settings": {"warmup": 2}, "optimizer": adamw}

    def train(fabric):
        whole, part = run_rank(fabric, "odsgd-colocated", steps=6, **options), None
        for step in range(1, 7):
            part = run_rank(
                fabric, "odsgd-colocated", steps=step, before=part, **options
            )
            np.testing.assert_array_equal(part.models[-1], whole.models[step])
        np.testing.assert_array_equal(part.final, whole.final)

    World(workers).run(train)


def test_all_reduce_overlaps_with_the_next_gradient():
    network = AdversarialNetwork(latency=1e-3)
    settings = {"warmup": 4, "chunks": 1}
    records = run(
        "odsgd-colocated", 3, network, steps=10, compute=0.02, settings=settings
    )
    durations = records[0].column("duration")
    assert (durations[:4] > 0.0205).all()
    np.testing.assert_allclose(durations[6:], 0.02, rtol=0.01)


@pytest.mark.parametrize("dtype", [np.float32, np.float64])
def test_local_step_has_the_bits_of_compensation_and_descent(dtype):
    random = np.random.default_rng(0)
    g, x, x_old = random.standard_normal((3, 400)).astype(dtype)
    g *= np.logspace(0, -30, g.size, dtype=dtype)
    x[::2] = x_old[::2] = 0
    x_old[::2] += g[::2]
    y, expected, scratch = np.empty_like(x), x.copy(), updates.ScratchPair.like(x)
    rule = one_step_delay.LocalRule(0.1, 0.01, 2.0, adaptive=True)
    one_step_delay.local_step(y, g, x, x_old, rule, scratch)
    updates.compensate_adaptively(g, x, x_old, np.zeros_like(g), (2.0, 0.0), scratch)
    updates.descend(expected, g, 0.1, 0.01, scratch.step)
    np.testing.assert_array_equal(y, expected)


@pytest.mark.parametrize("size", [1e-2, 1e-8, 2e-12, 1e-14, 1e-20, 1e-30])
def test_small_gradients_cause_no_subnormal_numbers(size, monkeypatch):
    monkeypatch.setattr(one_step_delay.host_kernels, "local_step", lambda *_: None)
    g = np.full(8, size, np.float32)
    x, y, rule = g / 1024, np.empty_like(g), one_step_delay.LocalRule(1, 0, 2, True)
    with np.errstate(under="raise"):
        one_step_delay.local_step(y, g, x, 0 * x, rule, updates.ScratchPair.like(g))
    np.testing.assert_allclose(y, x - g, rtol=1e-4)


def test_a_single_chunk_travels_in_pieces_with_the_same_result(monkeypatch):
    def train(fabric):
        like = np.zeros(3 * MIN_PIECE_BYTES // 8 + 1)
        pipeline = PipelinedAllReduce(fabric, like, 1, may_sum=False)
        pipeline.gradient[:] = fabric.rank + np.arange(like.size)
        assert list(pipeline.rotate(0)) == [slice(0, like.size)]
        assert len(pipeline._pending[0]) == 3
        np.testing.assert_allclose(pipeline.drain(), 1 + np.arange(like.size))

    monkeypatch.setattr(pipelined_allreduce, "all_share_memory", lambda _: False)
    World(3).run(train)

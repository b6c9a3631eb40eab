"""The optimizer: its documented formulas, blockwise updates and thread safety."""

import sys
import threading
import tracemalloc
from collections.abc import Iterator

import numpy as np
import pytest

from dsgd_bench.arrays import Array
from dsgd_bench.spec.trial import OptimizerSpec, ScheduleSpec
from dsgd_bench.trial.optimizer import Optimizer
from dsgd_bench.trial.schedule import lr_multiplier

SETTINGS = [
    OptimizerSpec(lr=0.3),
    OptimizerSpec(lr=0.3, weight_decay=0.1),
    OptimizerSpec(lr=0.3, momentum=0.9),
    OptimizerSpec(lr=0.3, momentum=0.9, weight_decay=0.1),
    OptimizerSpec(lr=0.3, momentum=0.9, nesterov=True),
    OptimizerSpec(lr=0.3, momentum=0.9, nesterov=True, weight_decay=0.1),
    OptimizerSpec("adam", lr=0.1, weight_decay=0.1),
    OptimizerSpec("adamw", lr=0.1, weight_decay=0.1, beta1=0.5, epsilon=0.01),
    OptimizerSpec(lr=0.3, clip=1.5),
    OptimizerSpec(lr=0.3, clip=1.5, weight_decay=0.1),
    OptimizerSpec(lr=0.3, clip=1.5, momentum=0.9),
    OptimizerSpec(lr=0.3, clip=1.5, momentum=0.9, nesterov=True, weight_decay=0.1),
    OptimizerSpec("adam", lr=0.1, clip=1.5, weight_decay=0.1),
    OptimizerSpec("adamw", lr=0.1, clip=1.5, weight_decay=0.1, epsilon=0.01),
]


def reference_sgd(s: OptimizerSpec, x: Array, gradients: list[Array]) -> Array:
    if s.clip:  # larger gradients are scaled down to this norm
        norms = [max(1.0, float(np.sqrt((g**2).sum())) / s.clip) for g in gradients]
        gradients = [g / norm for g, norm in zip(gradients, norms, strict=True)]
    if s.kind != "sgd":
        return reference_adam(s, x, gradients)
    u = np.zeros_like(x)
    for g in gradients:
        d = g + s.weight_decay * x
        u = s.momentum * u + d
        x = x - s.lr * (d + s.momentum * u if s.nesterov else u)
    return x


def reference_adam(s: OptimizerSpec, x: Array, gradients: list[Array]) -> Array:
    """Compute Adam from its definition, reweighting all gradients in every step."""
    taken: list[Array] = []
    for t, g in enumerate(gradients, 1):
        taken.append(g + s.weight_decay * x if s.kind == "adam" else g)
        ages = np.arange(t)[::-1, None]
        first, second = s.beta1**ages, s.beta2**ages
        mean = (first * taken).sum(axis=0) / first.sum()
        square = (second * np.square(taken)).sum(axis=0) / second.sum()
        apart = s.weight_decay * x if s.kind == "adamw" else 0
        x = x - s.lr * (mean / (np.sqrt(square) + s.epsilon) + apart)
    return x


@pytest.mark.parametrize("dtype", ["float64", "float32"])
@pytest.mark.parametrize("length", [1, 8, 9, 25])
@pytest.mark.parametrize("spec", SETTINGS)
@pytest.mark.usefixtures("small_blocks")
def test_update_matches_formula_for_any_block_count(
    spec: OptimizerSpec, length: int, dtype: str
) -> None:
    random = np.random.default_rng(0)
    gradients = [random.standard_normal(length).astype(dtype) for _ in range(6)]
    start = random.standard_normal(length).astype(dtype)
    x = start.copy()
    optimizer = Optimizer(spec, x)
    for g in gradients:
        before = g.copy()
        optimizer.update(x, g)
        np.testing.assert_array_equal(g, before)
    expected = reference_sgd(
        spec, start.astype(float), [g.astype(float) for g in gradients]
    )
    # rounding error of six updates of numbers up to ten
    tolerance = 100 * np.finfo(dtype).eps
    np.testing.assert_allclose(x, expected, rtol=0, atol=tolerance)
    assert x.dtype == dtype


def test_descend_does_not_change_momentum() -> None:
    spec = OptimizerSpec(lr=0.5, momentum=0.9, weight_decay=0.1)
    x, other, g = np.ones(3), np.ones(3), np.full(3, 2.0)
    optimizer, undisturbed = Optimizer(spec, x), Optimizer(spec, x)
    y = np.ones(3)
    optimizer.descend(y, g)
    # rounding error of a handful of operations
    moved = -spec.lr * (2.0 + spec.weight_decay)
    np.testing.assert_allclose(y, np.full(3, 1.0 + moved), rtol=0, atol=1e-15)
    optimizer.descend(y, g, scale=0.0)
    np.testing.assert_allclose(y, np.full(3, 1.0 + moved), rtol=0, atol=1e-15)
    for _ in range(2):
        optimizer.update(x, g)
        undisturbed.update(other, g)
    np.testing.assert_array_equal(x, other)


@pytest.fixture
def frequent_thread_switches() -> Iterator[None]:
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    yield
    sys.setswitchinterval(interval)


@pytest.mark.parametrize("spec", [SETTINGS[0], SETTINGS[1]])
def test_descend_and_update_may_run_concurrently(
    frequent_thread_switches: None, spec: OptimizerSpec
) -> None:
    """In wait-free AD-PSGD, a shared scratch buffer would lose updates."""
    length, steps = 2000, 1500
    x, y = np.zeros(length), np.zeros(length)
    ones, twos = np.ones(length), np.full(length, 2.0)
    optimizer = Optimizer(spec, x)
    expected = reference_sgd(spec, np.zeros(1), [np.ones(1)] * steps)

    def update() -> None:
        for _ in range(steps):
            optimizer.update(x, ones)

    beside = threading.Thread(target=update)
    beside.start()
    descents = 0
    while beside.is_alive():
        optimizer.descend(y, twos)
        descents += 1
    beside.join()
    # accumulated rounding error of all additions
    np.testing.assert_allclose(x, np.full(length, expected), rtol=1e-10)
    lr, decayed = 0.3, 0.0
    for _ in range(descents):
        decayed -= lr * (2.0 + spec.weight_decay * decayed)
    np.testing.assert_allclose(y, np.full(length, decayed), rtol=1e-10)


@pytest.mark.parametrize("worst", [np.nan, np.inf, 1e30])
def test_clipping_passes_non_finite_gradient_through(worst: float) -> None:
    """Scaling by clip / infinity would freeze the model and hide the divergence."""
    x, g = np.zeros(3, np.float32), np.array([1, worst, 1], np.float32)
    with np.errstate(over="ignore"):  # as in a run
        Optimizer(OptimizerSpec(lr=1.0, clip=0.5), x).update(x, g)
    np.testing.assert_array_equal(x, -g)


def test_update_allocates_no_model_sized_buffer() -> None:
    x, g = np.zeros(400_000), np.ones(400_000)
    optimizer = Optimizer(SETTINGS[-1], x)
    optimizer.update(x, g)
    tracemalloc.start()
    for _ in range(10):
        optimizer.update(x, g)
        optimizer.descend(x, g)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < x.nbytes / 10


# --- schedules


def test_constant_schedule_keeps_lr() -> None:
    assert [lr_multiplier(ScheduleSpec(), epochs) for epochs in (0, 1, 1e6)] == [
        1.0
    ] * 3


def test_step_schedule_decays_at_each_boundary() -> None:
    spec = ScheduleSpec("step", at=(80.0, 120.0), factor=0.1)
    epochs = (0, 79.99, 80, 119, 120, 500)
    expected = [1.0, 1.0, 0.1, 0.1, 0.01, 0.01]
    assert [lr_multiplier(spec, e) for e in epochs] == pytest.approx(
        expected, rel=1e-15
    )


def test_cosine_schedule_decays_to_zero_and_stays() -> None:
    spec = ScheduleSpec("cosine", length=200.0)
    epochs = (0, 200 / 3, 100, 400 / 3, 200, 300)
    expected = [1.0, 0.75, 0.5, 0.25, 0.0, 0.0]
    assert [lr_multiplier(spec, e) for e in epochs] == pytest.approx(
        expected, abs=1e-15
    )


def test_warm_up_rises_linearly_then_decays_in_steps() -> None:
    spec = ScheduleSpec("warmup-step", at=(30.0,), factor=0.1, warmup=5.0)
    epochs = (1, 2.5, 4, 5, 29, 30)
    expected = [0.2, 0.5, 0.8, 1.0, 1.0, 0.1]
    assert [lr_multiplier(spec, e) for e in epochs] == pytest.approx(
        expected, rel=1e-15
    )
    assert 0 < lr_multiplier(spec, 0.0) <= 0.01  # the first step is small but nonzero


def test_lr_follows_schedule() -> None:
    spec = OptimizerSpec(lr=0.5, schedule=ScheduleSpec("step", at=(2.0,), factor=0.1))
    x, g = np.zeros(1), np.ones(1)
    optimizer = Optimizer(spec, x)
    optimizer.update(x, g)
    optimizer.schedule(2.0)
    optimizer.update(x, g)
    assert optimizer.lr == pytest.approx(0.05, rel=1e-15)
    assert x[0] == pytest.approx(-0.55, rel=1e-15)

"""Convolutional classifiers: gradients, evaluation and memory use."""

import tracemalloc
from typing import Any

import numpy as np
import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.problems.lenet import LeNet
from dsgd_bench.problems.resnet20 import ResNet20

NETWORKS = [
    pytest.param(LeNet, {"data": "digits"}, id="lenet"),
    pytest.param(LeNet, {"data": "digits", "pooling": "average"}, id="lenet, average"),
    pytest.param(
        LeNet, {"data": "generated", "samples": 40, "classes": 3}, id="lenet, colors"
    ),
    pytest.param(ResNet20, {"data": "digits"}, id="resnet20"),
]


def perturbed_model(problem: Any, seed: int = 0, scale: float = 0.05) -> np.ndarray:
    x = problem.initial()
    random = np.random.default_rng(seed)
    x += scale * random.standard_normal(x.size).astype(x.dtype)
    return x


@pytest.mark.parametrize(("build", "settings"), NETWORKS)
def test_gradient_matches_directional_finite_differences(
    build: Any, settings: dict[str, Any]
) -> None:
    problem = build(dtype="float64", regularization=0.1, **settings)
    x = perturbed_model(problem)
    batch = np.array([3, 1, 4, 1, 5])
    g, unused = np.empty_like(x), np.empty_like(x)
    problem.gradient(x, batch, g)
    random = np.random.default_rng(1)
    for _ in range(5):
        direction = random.standard_normal(x.size)
        direction /= np.linalg.norm(direction)
        # The step is so small that almost no ReLU changes state.
        h = 1e-6
        loss_change = problem.gradient(x + h * direction, batch, unused)
        loss_change -= problem.gradient(x - h * direction, batch, unused)
        assert loss_change / (2 * h) == pytest.approx(g @ direction, rel=1e-4, abs=1e-6)


@pytest.mark.parametrize(("build", "settings"), NETWORKS)
@pytest.mark.slow
def test_gradient_of_every_layer_matches_finite_differences(
    build: Any, settings: dict[str, Any]
) -> None:
    problem = build(dtype="float64", regularization=0.0, **settings)
    x = perturbed_model(problem)
    batch = np.arange(8)
    g, unused = np.empty_like(x), np.empty_like(x)
    problem.gradient(x, batch, g)
    for layer in problem._template_network.layers:
        part = g[layer.part]
        if not part.size:
            continue
        largest = layer.part.start + int(np.abs(part).argmax())
        step = np.zeros_like(x)
        step[largest] = 1e-6
        loss_change = problem.gradient(x + step, batch, unused)
        loss_change -= problem.gradient(x - step, batch, unused)
        assert loss_change / 2e-6 == pytest.approx(g[largest], rel=1e-3)


def test_applies_regularization() -> None:
    plain = LeNet(dtype="float64", regularization=0.0)
    heavy = LeNet(dtype="float64", regularization=0.5)
    x = perturbed_model(plain)
    g, h = np.empty_like(x), np.empty_like(x)
    loss = plain.gradient(x, np.arange(6), g)
    assert heavy.gradient(x, np.arange(6), h) == pytest.approx(loss + 0.25 * x @ x)
    np.testing.assert_allclose(h, g + 0.5 * x, rtol=1e-12)


@pytest.mark.slow
def test_evaluation_uses_training_set_batch_norm_statistics() -> None:
    """With all data in one batch, evaluation must reproduce that batch's loss."""
    problem = ResNet20(samples=30, dtype="float64")
    x = perturbed_model(problem, scale=0.01)
    loss = problem.gradient(x, np.arange(30), np.empty_like(x))
    assert problem.evaluate([x])[0].loss == pytest.approx(loss, rel=1e-10)


def test_evaluation_is_independent_of_last_gradient() -> None:
    problem = ResNet20(samples=20, dtype="float64")
    x = perturbed_model(problem, scale=0.01)
    before = problem.evaluate([x])[0]
    problem.gradient(2 * x, np.arange(5), np.empty_like(x))
    assert problem.evaluate([x])[0] == before


@pytest.mark.parametrize(
    ("build", "settings", "message"),
    [
        (LeNet, {"pooling": "least"}, "pooling.*max, average"),
        (LeNet, {"data": "imagenet"}, "data.*digits, generated, mnist"),
        (LeNet, {"samples": 5}, "data = 'generated'"),
        (ResNet20, {"classes": 1}, "classes.*at least 2"),
        (ResNet20, {"regularization": -1.0}, "regularization"),
    ],
)
def test_rejects_invalid_settings(
    build: Any, settings: dict[str, Any], message: str
) -> None:
    with pytest.raises(ConfigError, match=message):
        build(**settings)


@pytest.mark.parametrize("build", [LeNet, ResNet20])
@pytest.mark.slow
def test_gradient_allocates_no_large_arrays(build: Any) -> None:
    problem = build(data="generated", samples=40)
    x = problem.initial()
    g = np.zeros_like(x)
    batch = np.arange(32)  # 390 kB of images; the models are 550 and 1090 kB
    # NumPy converts types through buffers of 8192 elements, whatever the sizes.
    problem.gradient(x, batch, g)
    peaks = []
    for _ in range(3):
        tracemalloc.start()
        problem.gradient(x, batch, g)
        peaks.append(tracemalloc.get_traced_memory()[1])
        tracemalloc.stop()
    assert min(peaks) < 150_000  # other threads of the test runner allocate at times


@pytest.mark.parametrize(("build", "settings"), NETWORKS)
def test_reports_slices_last_to_first(build: Any, settings: dict[str, Any]) -> None:
    problem = build(dtype="float64", regularization=0.1, **settings)
    x = perturbed_model(problem)
    whole, g = np.empty_like(x), np.full_like(x, np.nan)
    loss = problem.gradient(x, np.arange(8), whole)
    parts: list[slice] = []

    def ready(part: slice) -> None:
        np.testing.assert_array_equal(g[part], whole[part])
        parts.append(part)

    assert problem.gradient(x, np.arange(8), g, ready) == loss
    assert len(parts) > 4
    ends = [problem.dimension, *(part.start for part in parts)]
    assert [part.stop for part in parts] == ends[:-1]
    assert ends[-1] == 0

"""The classifier base class: chunked evaluation and training."""

from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from dsgd_bench.problems import classifier
from dsgd_bench.problems.classifier import EVALUATION_SAMPLES
from dsgd_bench.problems.logistic import Logistic
from dsgd_bench.problems.mlp import MLP
from dsgd_bench.problems.softmax import Softmax
from tests.support.workloads.small_problems import small_problem


def test_shapes_list_weights_and_biases() -> None:
    assert small_problem("mlp", hidden=(5,)).shapes == ((7, 5), (5,), (5, 4), (4,))
    # each row is one output feature map of a convolution
    assert small_problem("lenet").shapes[:4] == ((6, 25), (6,), (16, 150), (16,))


def test_chunked_evaluation_counts_every_sample_once() -> None:
    samples = 2 * EVALUATION_SAMPLES + 100
    problem = MLP(
        data="generated", samples=samples, features=3, hidden=(4,), dtype="float64"
    )
    x = problem.initial()
    loss = problem.gradient(x, np.arange(samples), np.empty_like(x))
    assert problem.evaluate([x])[0].loss == pytest.approx(loss, rel=1e-12)


@pytest.mark.parametrize(
    ("build", "lr", "steps", "accuracy"),
    # even vs. odd digits: a linear model reaches about 90 % accuracy
    [(Softmax, 0.5, 200, 0.9), (MLP, 0.3, 200, 0.9), (Logistic, 0.5, 400, 0.85)],
)
def test_gradient_descent_learns_the_digits(
    build: Any, lr: float, steps: int, accuracy: float
) -> None:
    problem = build()
    x = problem.initial()
    g = np.empty_like(x)
    all_indices = np.arange(problem.samples)
    for _ in range(steps):
        problem.gradient(x, all_indices, g)
        x -= lr * g
    assert problem.evaluate([x])[0].accuracy > accuracy


@pytest.mark.parametrize("ranks", [1, 2, 3])
def test_the_ranks_together_upload_each_evaluated_sample_once(
    ranks: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    problem = MLP(data="generated", samples=10_000, features=3, hidden=(4,))
    uploaded = []

    def upload(inputs: Any, labels: Any, _device: Any) -> tuple[Any, Any]:
        uploaded.append(len(inputs))
        return inputs, labels

    monkeypatch.setattr(classifier, "_to_device", upload)
    for rank in range(ranks):
        team = SimpleNamespace(share=slice(rank, None, ranks), collect=list)
        problem.evaluate_shared(problem.initial(), 3000, team)
    assert sum(uploaded) == 3000 + 2000

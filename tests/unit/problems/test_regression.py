"""Regression with squared error by the MLP and the linear model."""

import numpy as np
import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.problems.datafiles.settings import describe_task
from dsgd_bench.problems.logistic import Logistic
from dsgd_bench.problems.mlp import MLP
from dsgd_bench.problems.softmax import Softmax
from dsgd_bench.spec.trial import MeasureSpec
from dsgd_bench.trial.scoring.targets import prepare_for_target


@pytest.fixture
def prices(tmp_path):
    random = np.random.default_rng(0)
    x = random.standard_normal((120, 3)) * [1, 1e3, 1e-3]
    y = x @ [50, 0.1, 2e4] + 1000 + 10 * random.standard_normal(120)
    np.savez(tmp_path / "prices.npz", x=x, y=y)
    return str(tmp_path / "prices.npz")


@pytest.mark.parametrize("hidden", [(), (5, 4)])
def test_gradient_matches_finite_differences(prices, hidden):
    problem = MLP(file=prices, hidden=hidden, regularization=0.01, dtype="float64")
    x = np.random.default_rng(1).standard_normal(problem.dimension)
    batch, gradient, unused = np.arange(7), np.empty_like(x), np.empty_like(x)
    problem.gradient(x, batch, gradient)
    differences = [
        problem.gradient(x + h, batch, unused) - problem.gradient(x - h, batch, unused)
        for h in 1e-6 * np.eye(len(x))
    ]
    np.testing.assert_allclose(gradient, np.divide(differences, 2e-6), atol=1e-6)


@pytest.mark.parametrize("dtype", ["float32", "float64"])
def test_batched_gradients_equal_single_ones(prices, dtype):
    problem = MLP(file=prices, hidden=(6,), regularization=0, dtype=dtype)
    models = np.stack([problem.initial(), 2 * problem.initial()])
    batches, out = np.arange(64).reshape(2, 32), np.empty_like(models)
    losses = problem.gradients(models, batches, out)
    for x, batch, loss, gradient in zip(models, batches, losses, out, strict=True):
        single = np.empty_like(x)
        assert problem.gradient(x, batch, single) == loss
        np.testing.assert_array_equal(single, gradient)


def test_the_linear_model_converges_to_least_squares(prices):
    problem = Softmax(file=prices, regularization=0, dtype="float64")
    x, gradient = problem.initial(), np.empty(problem.dimension)
    assert problem.evaluate([x])[0].loss == pytest.approx(1)  # the target's variance
    for _ in range(100):
        problem.gradient(x, np.arange(problem.samples), gradient)
        x -= 0.3 * gradient
    design = np.column_stack([problem._data.inputs, np.ones(problem.samples)])
    solution, residual, *_ = np.linalg.lstsq(design, problem._data.labels)
    np.testing.assert_allclose(x, solution, atol=1e-9)
    (result,) = problem.evaluate([x])
    assert result.loss == pytest.approx(residual[0] / problem.samples)
    assert np.isnan(result.accuracy)


def test_non_iid_shards_use_the_deciles_of_the_target(prices):
    problem = MLP(file=prices)
    by_target = problem.labels[problem._data.labels.argsort()]
    np.testing.assert_array_equal(by_target, np.arange(100) // 10)


def test_the_task_is_described_and_has_no_accuracy_target(prices):
    problem = MLP(file=prices)
    assert describe_task(problem.preprocessing) == "regression of 'y' from 3 features"
    prepare_for_target(problem, MeasureSpec(target_loss=0.1))
    with pytest.raises(ConfigError, match="has a continuous target"):
        prepare_for_target(problem, MeasureSpec(target_accuracy=0.9))


def test_logistic_regression_rejects_a_continuous_target(prices):
    with pytest.raises(ConfigError, match="use softmax or mlp for regression"):
        Logistic(file=prices)

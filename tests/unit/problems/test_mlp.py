"""The multilayer perceptron: parameter layout and batched gradients."""

import numpy as np

from dsgd_bench.problems.mlp import MLP

SETTINGS = {"data": "generated", "samples": 20, "features": 5, "classes": 3}


def test_model_holds_each_weight_matrix_followed_by_its_bias():
    problem = MLP(**SETTINGS, hidden=(4, 2))
    assert problem.shapes == ((5, 4), (4,), (4, 2), (2,), (2, 3), (3,))


def test_batched_gradients_match_separate_ones_with_regularization():
    problem = MLP(**SETTINGS, hidden=(4,), regularization=0.1, dtype="float64")
    models = np.random.default_rng(0).standard_normal((3, problem.dimension))
    batches, gradients = np.arange(12).reshape(3, 4), np.empty_like(models)
    losses = problem.gradients(models, batches, gradients)
    for x, batch, gradient, loss in zip(
        models, batches, gradients, losses, strict=True
    ):
        out = np.empty_like(x)
        np.testing.assert_allclose(loss, problem.gradient(x, batch, out), rtol=1e-12)
        np.testing.assert_allclose(gradient, out, atol=1e-12)

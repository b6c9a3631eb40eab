"""Softmax regression: loss formula and numerical range."""

import numpy as np
import pytest

from dsgd_bench.problems import data
from dsgd_bench.problems.softmax import Softmax


def test_evaluation_matches_formula() -> None:
    problem = Softmax(dtype="float64", regularization=0.01)
    known = data.load_digits(np.dtype(np.float64))
    x = 0.1 * np.random.default_rng(1).standard_normal(problem.dimension)
    W, b = x[:640].reshape(64, 10), x[640:]
    scores = known.inputs @ W + b
    log_p = scores - np.log(np.exp(scores).sum(axis=1, keepdims=True))
    loss = -log_p[np.arange(len(scores)), known.labels].mean() + 0.005 * x @ x
    predictions = (known.held_inputs @ W + b).argmax(axis=1)
    evaluation = problem.evaluate([x])[0]
    assert evaluation.loss == pytest.approx(loss, rel=1e-12)
    assert evaluation.accuracy == (predictions == known.held_labels).mean()


def test_zero_model_has_loss_log_classes() -> None:
    problem = Softmax()
    assert problem.evaluate([problem.initial()])[0].loss == pytest.approx(np.log(10))


def test_large_logits_do_not_overflow() -> None:
    problem = Softmax(regularization=0.0)
    x = np.full(problem.dimension, 3e4, np.float32)
    g = np.empty_like(x)
    # All logits are equal, however large, so the loss is that of a uniform guess.
    assert problem.gradient(x, np.arange(32), g) == pytest.approx(np.log(10), rel=1e-3)
    assert np.isfinite(g).all()

"""Targets on the validation loss and the metric, with the built-in problems."""

import numpy as np
import pytest

from dsgd_bench import problems
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.trial import MeasureSpec, ProblemSpec
from dsgd_bench.trial.scoring.targets import prepare_for_target

ON_VALIDATION = MeasureSpec(target_validation_loss=0.5)


@pytest.mark.parametrize("kind", ["softmax", "logistic"])
def test_the_validation_loss_is_the_held_out_cross_entropy(kind):
    problem = problems.make(ProblemSpec(kind, dtype="float64"), 0)
    x = np.random.default_rng(0).normal(0, 0.1, problem.dimension)
    (before,) = problem.evaluate([x])
    prepare_for_target(problem, ON_VALIDATION)
    (after,) = problem.evaluate([x])
    assert np.isnan(before.validation_loss)
    assert (after.loss, after.accuracy) == (before.loss, before.accuracy)

    data = problem._data
    features = data.held_inputs.shape[1]
    parameters = x.reshape(-1, data.classes if kind == "softmax" else 1)
    scores = data.held_inputs @ parameters[:features] + parameters[features:].sum(0)
    if kind == "logistic":
        scores = np.column_stack([np.zeros(len(scores)), scores])
    chosen = scores[np.arange(len(scores)), data.held_labels]
    expected = np.mean(np.logaddexp.reduce(scores, axis=1) - chosen)
    assert after.validation_loss == pytest.approx(expected)


@pytest.mark.parametrize("measure", [ON_VALIDATION, MeasureSpec(target_metric=0.5)])
def test_a_problem_without_the_targets_quantity_is_rejected(measure):
    with pytest.raises(ConfigError, match="is set, but the problem has no"):
        prepare_for_target(problems.make(ProblemSpec("quadratic"), 0), measure)


def test_a_diverged_model_misses_a_metric_target_in_either_direction():
    margin = MeasureSpec(target_metric=0.5).margin
    losses, metrics = [1.0, 1.0, np.nan], [0.25, 1.0, 0.5]
    assert margin(losses, np.nan, np.nan, metrics, 1).tolist() == [0.25, -0.5, np.inf]
    assert margin(losses, np.nan, np.nan, metrics, -1).tolist() == [-0.25, 0.5, np.inf]

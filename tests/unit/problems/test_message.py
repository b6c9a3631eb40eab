"""The dummy problem for communication benchmarks."""

import numpy as np
import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.problems.message import MessageProblem


def test_gradient_leaves_output_untouched() -> None:
    problem = MessageProblem(dimension=10)
    g = np.zeros(10, np.float32)
    assert problem.gradient(problem.initial(), np.arange(4), g) == 0.0
    assert not g.any()
    evaluation = problem.evaluate([problem.initial()])[0]
    assert evaluation.loss == 0.0
    assert np.isnan(evaluation.accuracy)


def test_reports_layers_last_to_first() -> None:
    parts: list[slice] = []
    problem = MessageProblem(dimension=10, layers=3)
    g = np.zeros(10, np.float32)
    problem.gradient(problem.initial(), np.arange(4), g, parts.append)
    assert parts == [slice(6, 10), slice(3, 6), slice(0, 3)]
    with pytest.raises(ConfigError, match="layers is 11, but the model has 10"):
        MessageProblem(dimension=10, layers=11)

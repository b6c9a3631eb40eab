"""Flop and byte counts of the benchmarked networks."""

import math

import numpy as np
import pytest

from dsgd_bench.arrays import HOST
from dsgd_bench.tools.bench.gradient_cases import (
    NETWORKS,
    MatrixProduct,
    resnet20_products,
)


def test_resnet20_flop_count_matches_the_literature():
    """The reference value is 4.06e7 multiplications per image.

    See Y. He et al., "Soft filter pruning for accelerating deep convolutional neural
    networks", IJCAI 2018.
    """
    total = sum(layer.operations for layer in resnet20_products((3, 32, 32))) / 2
    assert total == pytest.approx(4.06e7, rel=0.002)


@pytest.mark.parametrize("name", NETWORKS)
def test_gradient_needs_three_products_per_layer_and_two_for_the_first(name):
    case = NETWORKS[name]
    first, *others = (layer.operations for layer in case.products(case.shape))
    assert case.operations(7) == 7 * (2 * first + 3 * sum(others))
    assert MatrixProduct(5, 3, 2).operations == 5 * (3 * 2) * 2


@pytest.mark.parametrize("name", NETWORKS)
def test_counted_layers_match_the_built_in_problem(name):
    """Weights are the layers' matrices; other parameters are biases and scales."""
    case = NETWORKS[name]
    problem = case.problem("float32", HOST)
    layers = case.products(case.shape)
    weights = sum(layer.n * layer.m for layer in layers)
    outputs = sum(layer.m for layer in layers)
    assert weights < problem.dimension <= weights + 2 * outputs
    samples = case.samples(np.dtype(np.float32))
    assert samples.inputs.shape == (problem.samples, math.prod(case.shape))
    assert np.array_equal(samples.labels, problem.labels)
    expected = 4 * (2 * problem.dimension + 3 * math.prod(case.shape))
    assert case.nbytes(3, problem) == expected

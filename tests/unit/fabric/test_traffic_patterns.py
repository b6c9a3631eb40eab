"""Traffic matrices of the communication patterns."""

import numpy as np
import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.fabric.traffic_patterns import TRAFFIC_PATTERNS


def test_get_moves_data_in_the_opposite_direction_of_put():
    put, get = (TRAFFIC_PATTERNS[name].models(4) for name in ("put", "get"))
    assert put[0, 1] == 1
    np.testing.assert_array_equal(get, put.T)


def test_two_ranks_are_each_others_only_neighbor():
    matrix = TRAFFIC_PATTERNS["neighbors"].models(2)
    np.testing.assert_array_equal(matrix, [[0, 1], [1, 0]])


@pytest.mark.parametrize("ranks", [2, 5])
def test_all_reduce_volume_matches_a_ring(ranks):
    sent = TRAFFIC_PATTERNS["all-reduce"].models(ranks).sum(axis=1)
    np.testing.assert_allclose(sent, 2 * (ranks - 1) / ranks)


@pytest.mark.parametrize(
    ("pattern", "sent", "received"),
    [
        ("message", [1, 0, 0, 0], [0, 1, 0, 0]),
        ("pairs", [1] * 4, [1] * 4),
        ("ring", [1] * 4, [1] * 4),
        ("neighbors", [2] * 4, [2] * 4),
        ("put", [1] * 4, [1] * 4),
        ("get", [1] * 4, [1] * 4),
        ("all-reduce", [1.5] * 4, [1.5] * 4),
        ("server", [1, 1, 1, 0], [0, 0, 0, 3]),
    ],
)
def test_pattern_gives_the_models_sent_and_received_per_rank(pattern, sent, received):
    models = TRAFFIC_PATTERNS[pattern].models(4)
    assert models.sum(axis=1).tolist() == sent
    assert models.sum(axis=0).tolist() == received
    assert not np.diag(models).any()


@pytest.mark.parametrize("pattern", TRAFFIC_PATTERNS)
def test_patterns_support_any_rank_count(pattern):
    for ranks in (2, 3, 5):
        models = TRAFFIC_PATTERNS[pattern].models(ranks)
        assert models.shape == (ranks, ranks)
        assert models.max() <= 2.0, "two neighbors that are one get one model"


def test_every_algorithm_but_controls_declares_a_pattern():
    assert all(
        bool(algorithm.traffic) != algorithm.control
        for algorithm in ALGORITHMS.values()
    )

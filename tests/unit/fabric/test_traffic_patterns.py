"""Traffic matrices of the communication patterns."""

import numpy as np
import pytest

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

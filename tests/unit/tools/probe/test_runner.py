"""Choice of the rank pairs and group sizes to probe."""

import pytest

from dsgd_bench.tools.probe.runner import choose_group_sizes, choose_pairs


@pytest.mark.parametrize(
    ("nodes", "result"),
    [
        ("aa", {"near": (0, 1)}),
        ("ab", {"far": (0, 1)}),
        ("aab", {"near": (0, 1), "far": (0, 2)}),
        ("abab", {"near": (0, 2), "far": (0, 1)}),
        ("abb", {"far": (0, 1)}),
    ],
)
def test_chooses_an_intra_node_and_an_inter_node_pair(nodes, result):
    assert choose_pairs(nodes) == result
    assert list(choose_pairs(nodes)) == sorted(result, reverse=True)


@pytest.mark.parametrize(
    ("size", "result"),
    [(2, [2]), (3, [2, 3]), (4, [2, 4]), (5, [2, 4, 5]), (32, [2, 4, 8, 16, 32])],
)
def test_group_sizes_double_up_to_all_ranks(size, result):
    assert choose_group_sizes(size) == result

"""Link loads of the rounds of a collective."""

import pytest

from dsgd_bench.fabric.virtual.flows import Link
from dsgd_bench.fabric.virtual.round_loads import compute_round_loads

LINK = Link(10.0)


def over_one_link(source, target):
    return [LINK]


def test_rounds_of_a_ring_are_merged_into_one_load():
    [load] = compute_round_loads("ring", [0, 1, 2, 3], over_one_link)
    assert load.messages == {LINK: 4}
    assert load.fraction == pytest.approx(2 * 3 / 4)
    assert load.per_byte() == pytest.approx(1.5 * 4 / 10)


def test_intra_node_rounds_load_no_link():
    [load] = compute_round_loads("recursive-doubling", [0, 0, 1, 1], over_one_link)
    assert load.fraction == 1.0

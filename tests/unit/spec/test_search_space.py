"""Positions and values of search ranges."""

import pytest

from dsgd_bench.spec.search_space import Linear, Log, Momentum


@pytest.mark.parametrize(
    ("range_", "value", "moved"),
    [
        (Log(0.01, 1.0), 0.1, 0.2),
        (Log(1, 64), 3, 6),
        (Linear(0.0, 2.0), 1.0, 1.5),
        (Linear(0, 200), 0, 50),
        (Momentum(), 0.8, 0.9),
    ],
)
def test_one_unit_of_position(range_, value, moved):
    result = range_.value(range_.position(value) + 1)
    assert (result, type(result)) == (moved, type(moved))


def test_values_stay_within_the_natural_bounds():
    assert Log(0.1, 0.5, maximum=1.0).value(9.0) == 1.0
    assert Log(1, 8).value(-9.0) == 1
    assert Linear(0, 8).value(-9.0) == 0
    assert (Momentum().value(-3.0), Momentum().value(40.0)) == (0.0, 0.995)


def test_values_have_three_significant_digits():
    assert Log(0.1, 10.0).value(0.5) == 1.41

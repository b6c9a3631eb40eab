"""The logarithmic grid of evaluation times."""

import math

import pytest

from dsgd_bench.trace import grid


@pytest.mark.parametrize("index", [-700, -64, -1, 0, 1, 63, 900])
def test_grid_time_rounds_to_itself(index):
    time = grid.time_at(index)
    assert grid.index_after(time) == index
    assert grid.index_after(math.nextafter(time, math.inf)) == index + 1


def test_grid_steps_are_the_rounded_powers():
    powers = {math.ceil(2 ** (k / 24)) for k in range(24 * 12 + 1)}
    assert set(filter(grid.is_grid_step, range(2**12 + 1))) == {0} | powers


def test_grid_steps_are_counted():
    for last in (1, 2, 34, 35, 160, 256, 1000):
        expected = sum(map(grid.is_grid_step, range(last + 1)))
        assert grid.count_grid_steps(last) == expected

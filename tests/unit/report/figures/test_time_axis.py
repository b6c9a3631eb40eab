"""Limits and ticks of a time axis."""

import pytest

from dsgd_bench.report.figures import time_axis


@pytest.mark.parametrize("slower", [7.0, 99.0, 1e4, 1e12])
def test_log_axis_has_few_ticks_within_its_range(slower):
    axis = time_axis.fit_axis([0.03, 0.03 * slower], end=1e15)
    assert 3 <= len(axis.ticks) <= 8
    assert max(axis.ticks) <= axis.right

"""Compute microbenchmarks of the probe."""

import itertools

import pytest

from dsgd_bench.probe import compute


def test_clock_overhead_is_the_time_per_read():
    ticks = itertools.count(step=50e-9)
    assert compute.time_clock_read(lambda: next(ticks)) == pytest.approx(
        50e-9, rel=0.01
    )

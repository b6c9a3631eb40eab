"""Compute microbenchmarks of the probe."""

import itertools
import sys

import pytest

from dsgd_bench import problems
from dsgd_bench.spec.trial import ProblemSpec
from dsgd_bench.tools.probe import compute


def test_timed_problems_are_small_and_need_no_pytorch(monkeypatch):
    monkeypatch.setitem(sys.modules, "torch", None)
    for kind in compute.TIMED_PROBLEMS:
        assert problems.make(ProblemSpec(kind), 0).dimension < 2_000_000, kind


def test_clock_overhead_is_the_time_per_read():
    ticks = itertools.count(step=50e-9)
    assert compute.time_clock_read(lambda: next(ticks)) == pytest.approx(
        50e-9, rel=0.01
    )

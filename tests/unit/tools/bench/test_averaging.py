"""Output of ``bench average``."""

import pytest

from dsgd_bench.spec.argument_types import MIB
from dsgd_bench.tools.bench.averaging import (
    AverageOptions,
    AverageTimings,
    format_results,
)
from tests.support.benchmark_output import parse_foms

TIMINGS = AverageTimings(
    nbytes=4 * MIB,
    scenario="alone",
    block=262_144,
    framework=[0.0011, 0.0012, 0.0013] * 5,
    raw=[0.0010] * 15,
    memcpy=0.0005,
    barrier=2e-6,
)


def test_foms_are_the_medians_and_their_ratio():
    foms = parse_foms(format_results([TIMINGS], AverageOptions()))
    assert foms["average_framework_4MiB_alone"] == (pytest.approx(1.2), "ms")
    assert foms["average_bare_4MiB_alone"] == (pytest.approx(1.0), "ms")
    assert foms["average_ratio_4MiB_alone"] == (pytest.approx(1.2), "1")


def test_last_line_is_the_command():
    options = AverageOptions.from_argv(["-i", "3", "-m", "4M"])
    lines = format_results([TIMINGS], options)
    assert lines[-1] == "dsgd-bench bench average -i 3 -m 4M"


def test_percentile_and_extreme_columns_are_optional():
    plain, *_ = format_results([TIMINGS], AverageOptions())
    options = AverageOptions(percentiles=(99.0,), full=True)
    heading, *_ = format_results([TIMINGS], options)
    for column in ("Framework P99", "Raw P99", "Framework Min", "Raw Samples"):
        assert column in heading
        assert column not in plain

"""Output of ``bench steps``."""

import pytest

from dsgd_bench.tools.bench.steps import StepOptions, StepTimings
from dsgd_bench.tools.bench.steps import format_results as report_steps
from tests.support.benchmark_output import parse_foms


def test_overhead_is_the_median_of_per_run_differences():
    stepped = StepTimings("mine", [60e-6, 80e-6, 70e-6], raw=[40e-6, 50e-6, 45e-6])
    foms = parse_foms(report_steps([stepped], StepOptions()))
    # the differences are 20, 30 and 25 us
    assert foms == {"step_beyond_bare_mine": (pytest.approx(25.0), "us")}

"""Verdicts of findings."""

import pytest

from dsgd_bench.analysis.expectations.findings import HOLDS, INCONCLUSIVE, UNEXPECTED
from dsgd_bench.report.tables import expectations
from tests.support.runs.expectation_studies import (
    ASYNC_SLOWDOWN,
    FACTOR,
    results_by_name,
    scale,
    stretch,
    study_traces,
)

pytestmark = pytest.mark.usefixtures("few_figures_in_module")


@pytest.mark.parametrize("name", [ASYNC_SLOWDOWN, "first-to-target"])
def test_timing_violation_in_a_single_run_is_inconclusive(name):
    traces = study_traces(["allreduce", "adpsgd"])
    assert results_by_name(traces, repeats=1)[name].verdict == HOLDS
    stretch(traces["adpsgd", FACTOR], 1.5)
    scale(traces["adpsgd", FACTOR], "moment_time", 20.0)
    result = results_by_name(traces, repeats=1)[name]
    assert result.verdict == INCONCLUSIVE
    assert INCONCLUSIVE in "\n".join(expectations.render_text([result], 100))
    assert results_by_name(traces)[name].verdict == UNEXPECTED

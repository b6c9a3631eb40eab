"""Expectations about staleness."""

import pytest

from dsgd_bench.analysis.expectations.findings import HOLDS, NOT_CHECKED, UNEXPECTED
from tests.support.runs.expectation_studies import scale, study_traces, verdict_of

pytestmark = pytest.mark.usefixtures("few_figures_in_module")


def test_summed_gradients_allow_higher_staleness():
    """With K = 4, on average 1.5 more gradients of each other worker are missing."""
    traces = study_traces(["dasgd"], settings={"every": 4})
    for trace in traces.values():
        trace.arrays["bytes_out"] /= 4
    assert verdict_of("traffic", traces) == HOLDS
    traces["dasgd", 1.0].arrays["staleness"] += 1.5 * 7
    assert verdict_of("typical-staleness", traces) == HOLDS
    alone = study_traces(["dasgd"])
    alone["dasgd", 1.0].arrays["staleness"] += 1.5 * 7
    assert verdict_of("typical-staleness", alone) == UNEXPECTED


def test_staleness_is_not_checked_for_simulated_lockstep():
    traces = study_traces(["adpsgd"], factors=[1.0])
    trace = traces["adpsgd", 1.0]
    scale(trace, "staleness", 0.1)
    assert verdict_of("typical-staleness", traces) == UNEXPECTED
    trace.fabric = "virtual"
    assert verdict_of("typical-staleness", traces) == NOT_CHECKED

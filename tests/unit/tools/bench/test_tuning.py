"""The benchmark of search runs."""

import pytest

from dsgd_bench.tools.bench import tuning


def test_ratio_is_the_median_over_paired_iterations():
    timings = tuning.SearchTimings([1.0, 2.0, 4.0], [0.1, 0.4, 2.0], 0.25)
    lines = tuning.format_results({"dpsgd-atc": timings}, tuning.TuningOptions())
    assert lines[1].split() == ["dpsgd-atc", "25", "2000", "400", "0.200"]
    assert "tuning_ratio_dpsgd_atc" in lines[2]


@pytest.mark.slow
def test_search_run_stops_after_a_part_of_the_budget():
    timings = tuning.measure(tuning.workload("allreduce"), 1)
    assert len(timings.full) == len(timings.search) == 1
    assert 0.1 < timings.budget_used < 0.4

"""The terms of the estimated speedup and of its interval, one by one."""

from dataclasses import replace
from math import exp, hypot, sqrt

import pytest

from dsgd_bench.analysis.decision.estimate import MACHINE_ERROR
from dsgd_bench.trace.seed_record import SeedRecord
from tests.support.runs.report_verdicts import make_runs, single_verdict, with_seeds
from tests.unit.analysis.decision.test_estimated_results import find_factor


def estimate(runs):
    """Return the estimate against an all-reduce that takes 2 s for one epoch."""
    baseline = with_seeds(make_runs("allreduce", *[2.0] * len(runs)))
    return single_verdict(runs, baseline).estimate


def test_the_final_average_counts_on_every_seed():
    (run,) = with_seeds(make_runs("sgp", 1.0))
    target = replace(run.target, seconds=1.25, free_average=1.0)
    seconds = sqrt((exp(0.1) + 0.25) * (exp(-0.1) + 0.25))
    assert estimate([replace(run, target=target)]).speedup == pytest.approx(2 / seconds)


def test_the_interval_includes_the_spread_of_the_paired_seeds():
    (run,) = with_seeds(make_runs("sgp", 1.0))
    steady = replace(run, seed_record=SeedRecord((1.0,) * 32))
    margin = find_factor(hypot(0.1 / sqrt(31), MACHINE_ERROR, MACHINE_ERROR))
    assert estimate([steady]).interval == pytest.approx((2 / margin, 2 * margin))


def test_repeats_average_the_throughput_and_reduce_its_error():
    result = estimate(with_seeds(make_runs("sgp", 1.0, 1.44)))
    assert result.speedup == pytest.approx(2 / 1.2)
    assert result.interval[1] == pytest.approx(2 / 1.2 * find_factor(MACHINE_ERROR))


def test_the_throughput_is_per_sample_and_not_per_run():
    result = estimate(with_seeds(make_runs("sgp", 1.2, epochs=1.2), 1.25))
    assert result.factors == pytest.approx((2, 1.25))


@pytest.mark.parametrize(("errors", "is_withheld"), [(2.99, False), (3.01, True)])
def test_a_run_may_be_three_standard_errors_from_its_seeds(errors, is_withheld):
    error = 0.1 * sqrt(32 / 31) * sqrt(1 + 1 / 32)
    result = estimate(with_seeds(make_runs("sgp", 1.0), exp(errors * error)))
    assert hasattr(result, "reason") == is_withheld


@pytest.mark.parametrize(("missed", "is_withheld"), [(8, False), (9, True)])
def test_a_quarter_of_the_seeds_may_miss_the_target(missed, is_withheld):
    result = estimate(with_seeds(make_runs("sgp", 1.0), missed=missed))
    assert hasattr(result, "reason") == is_withheld

"""Performance profiles: how often each algorithm is within a factor of the fastest."""

from math import inf

import numpy as np
import pytest

from dsgd_bench import report
from dsgd_bench.analysis.aggregation import summarize
from dsgd_bench.report.figures import performance_profile
from dsgd_bench.report.figures.performance_profile import plot_profile, time_ratios
from tests.support.runs import synthetic
from tests.support.runs.report_curves import make_study


def test_no_profile_if_the_initial_model_meets_the_target():
    trials = [
        synthetic.make_trial(kind, target=1e3) for kind in ("allreduce", "adpsgd")
    ]
    runs = [summarize(synthetic.make_trace(trial)) for trial in trials]
    assert {run.target.seconds for run in runs} == {0.0}
    assert performance_profile.time_ratios(make_study(runs)) == {}


FACTORS = (1.0, 2.0, 5.0, 10.0)


def simulate_study(folder, kinds=("allreduce", "adpsgd"), factors=FACTORS, **settings):
    for kind in kinds:
        for factor in factors:
            trial = synthetic.make_trial(kind, factor=factor, target=None, **settings)
            synthetic.save(synthetic.make_trace(trial, moments=20), folder)
    (result,) = report.read_report(folder).studies
    return result


def test_ratios_are_relative_to_the_fastest_in_each_condition(tmp_path):
    result = simulate_study(tmp_path)
    ratios = time_ratios(result)
    assert ratios["adpsgd"] == [1.0] * len(FACTORS)
    times = {
        (line.algorithm, line.group.first.trial.slow_factor): line.group.time_per_epoch
        for line in result.configs
    }
    expected = [
        times["allreduce", factor].value / times["adpsgd", factor].value
        for factor in FACTORS
    ]
    assert ratios["allreduce"] == pytest.approx(sorted(expected))


def test_profile_with_missed_targets_stays_below_one():
    figure = plot_profile({"a": [1.0, 1.0, 1.0, 2.0], "b": [1.0, 3.0, inf, inf]})
    (axes,) = figure.axes
    end = axes.get_xlim()[1]
    curves = [np.asarray(line.get_xydata()) for line in axes.lines]
    highest = [curve[curve[:, 0] <= end, 1].max() for curve in curves]
    assert highest == [1.0, 0.5]


@pytest.mark.parametrize(
    "changes", [{"kinds": ["allreduce"]}, {"factors": FACTORS[:3]}]
)
def test_no_profile_with_one_algorithm_or_few_conditions(tmp_path, changes):
    assert time_ratios(simulate_study(tmp_path, **changes)) == {}


def test_no_profile_if_algorithms_ran_under_different_conditions(tmp_path):
    simulate_study(tmp_path, ["allreduce"], FACTORS)
    mixed = simulate_study(tmp_path, ["adpsgd"], (*FACTORS[:3], 20.0))
    assert time_ratios(mixed) == {}

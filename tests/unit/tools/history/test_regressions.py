"""Regression detection between two sets of runs of the same configurations."""

from dataclasses import replace

import msgspec
import numpy as np
import pytest

from dsgd_bench.analysis.aggregation import summarize
from dsgd_bench.analysis.metrics.run_record import TargetMetrics
from dsgd_bench.analysis.stats.speedup_interval import Significance
from tests.support.runs import synthetic
from tests.support.runs.regression_runs import CONFIGS, REPEATS, config_runs
from tests.support.runs.timed_runs import compare_runs, timed_runs


def test_control_that_misses_is_not_a_regression():
    before = timed_runs("independent", [1.0] * 6)
    (change,) = compare_runs(before, timed_runs("independent", [9.0] * 6, end=3.0))
    assert (change.significance, change.is_regression(0.0)) == (
        Significance.SLOWER,
        False,
    )


SHARED, NOISE = 0.1, 0.02
"""Standard deviations of the log time: per seed and per run."""

END = 4.0
"""Duration of a run on the toy cluster, in seconds."""


def with_times(runs, seconds, **changes):
    """Return the runs with new times to target; None means never reached."""
    return [
        replace(run, target=TargetMetrics(at), **changes)
        for run, at in zip(runs, seconds, strict=True)
    ]


def before_and_after(rng, slower=()):
    """Return configurations before and after a change that slows some by a factor."""
    before, after = [], []
    for place in range(CONFIGS):
        runs = config_runs(factor=1.0 + place)
        seeds = rng.normal(0.0, SHARED, REPEATS)
        old, new = np.exp(seeds + rng.normal(0.0, NOISE, (2, REPEATS)))
        before += with_times(runs, old)
        after += with_times(runs, new * dict(slower).get(place, 1.0))
    return before, after


@pytest.mark.slow
def test_unchanged_runs_rarely_differ_significantly():
    rng, wrong = np.random.default_rng(1), 0
    for _ in range(100):
        result = compare_runs(*before_and_after(rng))
        assert len(result) == CONFIGS
        wrong += any(
            change.significance is not Significance.INCONCLUSIVE for change in result
        )
    assert wrong <= 9  # at an error rate of 5 %, more has a probability of 3 %


def test_only_the_slowed_configuration_is_a_regression():
    rng, result = np.random.default_rng(2), []
    for _ in range(20):
        before, after = before_and_after(rng, {7: 1.1})
        changes = compare_runs(before, after)
        result.append(
            [i for i, change in enumerate(changes) if change.is_regression(0.02)]
        )
        assert changes[7].significance is Significance.SLOWER
        assert changes[7].ratio.value == pytest.approx(1.1, abs=0.04)
    assert result.count([7]) >= 18


def test_slowdown_within_the_tolerance_is_not_a_regression():
    before, after = before_and_after(np.random.default_rng(3), {7: 1.1})
    change = compare_runs(before, after)[7]
    assert (change.significance, change.is_regression(0.15)) == (
        Significance.SLOWER,
        False,
    )


def test_configurations_are_matched_regardless_of_study_name():
    runs = config_runs()
    other = [replace(run, trial=replace(run.trial, study="new")) for run in runs]
    (change,) = compare_runs(
        [*runs, *config_runs(ranks=8)], [*other, *config_runs("adpsgd")]
    )
    assert change.after.first.trial.study == "new"
    simulated = [replace(run, fabric="virtual") for run in runs]
    assert compare_runs(runs, simulated) == []
    batch = msgspec.structs.replace(synthetic.make_trial().problem, batch=64)
    trial = msgspec.structs.replace(synthetic.make_trial(), problem=batch)
    assert compare_runs(runs, [summarize(synthetic.make_trace(trial))]) == []


def test_repeats_are_paired_by_seed_and_the_last_run_counts():
    runs = with_times(config_runs(), np.arange(1.0, REPEATS + 1))
    again = [replace(runs[3], target=TargetMetrics(99.0))]
    (change,) = compare_runs(runs, [*again, *reversed(runs)][:-1])
    assert change.ratio.count == REPEATS - 1
    assert change.ratio.low == change.ratio.high == 1.0
    later = {**runs[3].provenance, "time_utc": "2025-06-01T00:00:00Z"}
    (change,) = compare_runs(
        runs, [*(replace(run, provenance=later) for run in again), *runs]
    )
    assert change.ratio.high > 1.0


def test_newly_missed_target_is_a_regression():
    runs = with_times(config_runs(), [1.0] * REPEATS)
    never = with_times(runs, [None] * REPEATS)
    (change,) = compare_runs(runs, never)
    assert change.is_regression(0.5)
    # a diverged run ends immediately, which must not count as faster
    soon = replace(runs[0].quality, curve=((0.1, 2.3),))
    lost = [replace(run, quality=soon, status="diverged") for run in never[:-1]]
    (change,) = compare_runs(runs, [*lost, never[-1]])
    assert change.significance is Significance.SLOWER


def test_time_per_epoch_is_compared_if_all_miss_the_target():
    (change,) = compare_runs(config_runs(target=1e-9), config_runs(target=1e-9))
    assert not change.to_target
    assert change.ratio.value == 1.0

"""Comparison of configurations with their reference and baseline."""

from dataclasses import replace
from math import inf

import msgspec
import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis import winners
from dsgd_bench.analysis.aggregation import group_runs, summarize
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.analysis.stats.speedup_interval import Significance
from dsgd_bench.report.tables import results
from dsgd_bench.report.tables.numbers import TIMES, format_estimate, format_speedup
from dsgd_bench.spec.trial import OptimizerSpec
from tests.support.runs import synthetic, tuned_runs
from tests.support.runs.run_metrics import OVERHEAD_SECONDS, metrics_of
from tests.support.runs.synthetic import COMPUTE_SECONDS
from tests.support.runs.timed_runs import summarize_runs, timed_runs


@pytest.mark.usefixtures("few_figures")
def test_osgp_counts_as_lockstep():
    assert ALGORITHMS["osgp"].keeps_step
    assert ALGORITHMS["sgp"].keeps_step
    assert not ALGORITHMS["adpsgd"].keeps_step


def test_missed_targets_do_not_lower_medians():
    times = [1.6, 1.8, 1.9, 2.0, 2.0, 2.1, 2.2, 9.0, 9.0]
    _, line = summarize_runs(
        timed_runs("allreduce", [1.0] * 9), timed_runs("adpsgd", times, end=3.0)
    )
    assert line.group.time_to_target.value == winners.median_seconds(line) == 2.0
    assert line.group.median_to_target(lambda run: run.target.epochs) == 2.0


def test_mostly_missed_targets_give_bounds():
    slow = timed_runs("adpsgd", [1.5, 1.6, 4.0, 4.0, 4.0, 4.0, 4.0], end=3.0)
    _, line = summarize_runs(timed_runs("allreduce", [1.0] * 7), slow)
    assert line.group.time_to_target.value == winners.median_seconds(line) == inf
    assert format_estimate(line.group.time_to_target) == "> 3.00"
    # The geometric mean of 1.5, 1.6 and five times 1.2 * 3.
    assert format_speedup(line.relative_to_reference).startswith(f"≥ 2.83 {TIMES} slow")
    assert line.significance is Significance.SLOWER


def test_divergence_has_no_time_and_a_crash_is_missing_data():
    reference, times = timed_runs("allreduce", [1.0] * 7), [0.05] + [9.0] * 6
    _, line = summarize_runs(
        reference, timed_runs("adpsgd", times[::-1], end=0.1, status="diverged")
    )
    assert format_estimate(line.group.time_to_target) == "inf [0.0500, inf]"
    _, line = summarize_runs(
        reference, timed_runs("adpsgd", times, end=0.1, status="crashed")
    )
    assert (line.group.time_to_target.value, line.relative_to_reference.count) == (
        0.05,
        1,
    )
    assert winners.median_seconds(line) == inf


def test_configurations_are_compared_with_reference_and_baseline():
    runs = [
        metrics_of(kind, factor=factor, ranks=16, repeat=repeat, moments=400)
        for kind in ("allreduce", "adpsgd")
        for factor in (1.0, 10.0)
        for repeat in range(2)
    ]
    lines = {
        (line.group.first.trial.algorithm, line.group.first.trial.slow_factor): line
        for line in compare_configs(group_runs(runs))
    }
    waits, free = lines["allreduce", 10.0], lines["adpsgd", 10.0]
    slow, fast = (
        COMPUTE_SECONDS * 10 + OVERHEAD_SECONDS,
        COMPUTE_SECONDS + OVERHEAD_SECONDS,
    )
    assert waits.relative_to_baseline.value == pytest.approx(slow / fast)
    assert free.relative_to_baseline.value == pytest.approx(16 / (15 + fast / slow))
    assert (waits.predicted_slowdown, free.predicted_slowdown) == (
        10.0,
        pytest.approx(16 / 15.1),
    )
    assert waits.is_reference
    assert waits.relative_to_reference is None
    ratio = free.group.time_to_target.value / waits.group.time_to_target.value
    assert free.relative_to_reference.value == pytest.approx(ratio)
    assert free.relative_to_reference.value < 0.2


@pytest.mark.parametrize("repeats", [1, 6])
def test_table_shows_significance_and_repeats_needed(repeats):
    kinds = ("allreduce", "adpsgd")
    once = [metrics_of(kind, factor=10.0, ranks=16, moments=400) for kind in kinds]
    runs = [
        replace(run, trial=replace(run.trial, repeat=repeat, seed=repeat))
        for run in once
        for repeat in range(repeats)
    ]
    lines = compare_configs(group_runs(runs))
    table = results.results_table(lines)
    place = [column.name for column in table.columns].index(results.SPEEDUP_HEADER)
    against = table.cells[1][place]
    notes = " ".join(results.notes(table, lines))
    heads = [column.unit for column in results.details_table(lines).columns]
    points = results.details_table(lines).cells[1][heads.index("accuracy points")]
    theirs, own = (run.quality.accuracy for run in once)
    shown = f"{100 * (own - theirs):+.1f}"
    assert points == (f"{shown}?" if repeats == 1 else f"{shown} [{shown}, {shown}]")
    if repeats == 1:
        assert lines[1].significance is Significance.INCONCLUSIVE
        assert "faster?" in against
        assert "about 5 more repeats would" in notes
    else:
        assert lines[1].significance is Significance.FASTER
        assert "?" not in against + notes


def test_only_reference_is_used_despite_a_different_optimizer():
    def tuned_run(kind, lr):
        spec, own = synthetic.make_trial(kind), OptimizerSpec(lr=lr)
        return summarize(
            synthetic.make_trace(msgspec.structs.replace(spec, optimizer=own))
        )

    runs = [tuned_run("allreduce", 0.1), tuned_run("eamsgd", 0.3)]
    first, second = compare_configs(group_runs(runs))
    assert second.reference is first.group
    *_, last = compare_configs(group_runs([*runs, tuned_run("allreduce", 0.2)]))
    assert last.reference is None


def test_time_per_epoch_is_compared_without_a_target():
    runs = [metrics_of(kind, target=None) for kind in ("allreduce", "adpsgd")]
    first, second = compare_configs(group_runs(runs))
    assert first.is_reference
    assert second.relative_to_reference.value == pytest.approx(1.0)


def test_tuned_algorithm_is_one_algorithm_under_all_conditions():
    configs = tuned_runs.straggler_study().configs
    assert [(c.case, c.algorithm) for c in configs] == [
        ("", "allreduce"),
        ("", "localsgd"),
    ] * 2
    assert configs[3].reference is configs[2].group
    assert configs[3].baseline is configs[1].group
    assert configs[3].relative_to_reference.value == pytest.approx(0.25)
    assert configs[3].relative_to_baseline.value == pytest.approx(2.0)


def test_untuned_configuration_next_to_tuned_ones_is_labeled():
    configs = tuned_runs.study_of(
        tuned_runs.runs("allreduce", 1.0, lr=0.4),
        tuned_runs.runs("allreduce", 3.0, lr=0.1, tuned=False),
        tuned_runs.runs("adpsgd", 2.0, lr=0.1),
    ).configs
    labels = [config.algorithm for config in configs]
    assert labels == ["allreduce", "allreduce, untuned", "adpsgd"]
    assert configs[2].reference is configs[0].group


def test_two_searches_for_one_algorithm_show_their_settings():
    configs = tuned_runs.study_of(
        tuned_runs.runs("allreduce", 2.0, lr=0.2),
        tuned_runs.runs("allreduce", 1.0, lr=0.4),
        tuned_runs.runs("adpsgd", 2.0, lr=0.2),
    ).configs
    labels = [config.algorithm for config in configs]
    assert labels == ["allreduce, lr 0.2", "allreduce, lr 0.4", "adpsgd"]
    assert configs[2].reference is configs[1].group

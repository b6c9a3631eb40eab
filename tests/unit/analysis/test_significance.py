"""Error rates under sequential testing, time resolution, and missed targets."""

import json
from dataclasses import replace
from functools import cache
from math import ceil, inf
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from dsgd_bench import report
from dsgd_bench.analysis import winners
from dsgd_bench.analysis.aggregation import group_runs, trial_info
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.analysis.leader import find_leader
from dsgd_bench.analysis.metrics.run_record import (
    QualityMetrics,
    RunMetrics,
    TargetMetrics,
)
from dsgd_bench.analysis.regressions import compare_runs
from dsgd_bench.analysis.stats import alpha_spending
from dsgd_bench.analysis.stats.paired import (
    CensoredTime,
    Significance,
    compare_pairs,
    holm_significance,
    min_pairs,
)
from dsgd_bench.api import sequential_testing
from dsgd_bench.history import trend_chart, trends
from dsgd_bench.report.export import summary_files
from dsgd_bench.report.tables.numbers import TIMES, format_estimate, format_speedup
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study
from dsgd_bench.study.outcomes import StudyOutcome
from tests.support import synthetic

STUDIES = 2000
FOLDER = Path("toy")

trial = cache(synthetic.make_trial)


@cache
def labels(kind, repeat):
    return trial_info(trial(kind, repeat=repeat), "toy")


def timed_run(kind, repeat, seconds, gap=0.0, end=inf, status="exhausted"):
    """Return a run that needs `seconds`, and misses the target if it ends earlier."""
    if seconds <= end:
        target = TargetMetrics(seconds, epochs=seconds, resolution=gap)
        return RunMetrics(labels(kind, repeat), "reached", "", target=target)
    return RunMetrics(
        labels(kind, repeat), status, "", quality=QualityMetrics(curve=((end, 1.0),))
    )


def timed_runs(kind, times, **options):
    return [
        timed_run(kind, repeat, seconds, **options)
        for repeat, seconds in enumerate(times)
    ]


def summarize_runs(*groups):
    return compare_configs(group_runs(row for group in groups for row in group))


def on_grid(seconds, gap):
    """Return the first evaluation point at the target, as old traces record it."""
    return ceil(seconds / gap) * gap if gap else seconds


@pytest.fixture
def run_sequentially(monkeypatch):
    """Return the loop of ``--until-significant``, with results kept in memory."""
    rows = []
    studies = [SimpleNamespace(folder=FOLDER, simulated=False, rows=rows)]
    monkeypatch.setattr(
        report, "read_report", lambda _: SimpleNamespace(studies=studies)
    )
    monkeypatch.setattr(sequential_testing.printing, "print_stderr", lambda _: None)
    monkeypatch.setattr(
        sequential_testing,
        "trial_id",
        lambda each: labels(each.algorithm.kind, each.repeat).id,
    )

    def loop(kinds, measure, repeats=6, most=30):
        def execute(study):
            rows.extend(measure(t.algorithm.kind, t.repeat) for t in study.trials)
            return StudyOutcome(FOLDER, 0.0, Machine())

        rows.clear()
        trials = tuple(trial(kind, repeat=k) for kind in kinds for k in range(repeats))
        sequential_testing.run_until_significant(
            Study("toy", FOLDER, trials), execute, most
        )
        return summarize_runs(rows)

    return loop


def claims_a_difference(lines):
    """Return whether the table or the verdict claims any difference."""
    leader = find_leader(lines)
    significant = any(
        line.significance in (Significance.FASTER, Significance.SLOWER)
        for line in lines
    )
    return significant or (leader is not None and leader.runner_up.significant)


GRIDS = {
    "exact times": {"allreduce": 0.0, "adpsgd": 0.0},
    "unequal grids": {"allreduce": 0.16, "adpsgd": 0.01},
}


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("scenario", GRIDS)
def test_equal_algorithms_rarely_have_a_winner(
    scenario, run_sequentially, record_property
):
    rng, gaps = np.random.default_rng(36), GRIDS[scenario]

    def measure(kind, repeat):
        seconds = float(np.exp(rng.normal(0.0, 0.1)))
        return timed_run(kind, repeat, on_grid(seconds, gaps[kind]), gaps[kind])

    wrong = sum(
        claims_a_difference(run_sequentially(gaps, measure)) for _ in range(STUDIES)
    )
    record_property("false_winners", wrong / STUDIES)
    assert wrong / STUDIES <= 0.055


@pytest.mark.slow
def test_a_real_difference_is_found_by_adding_repeats(
    run_sequentially, record_property
):
    rng = np.random.default_rng(1)

    def measure(kind, repeat):
        mean = np.log(0.87) if kind == "adpsgd" else 0.0  # 1 sigma of the log ratio
        return timed_run(kind, repeat, float(np.exp(rng.normal(mean, 0.1))))

    kinds = ("allreduce", "adpsgd")
    result = sum(
        run_sequentially(kinds, measure)[1].significance is Significance.FASTER
        for _ in range(200)
    )
    record_property("power", result / 200)
    assert result / 200 > 0.9


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_repeated_reports_keep_the_error_rate(record_property):
    looks = (6, 8, 10, 15, 20, 30)
    rng, wrong = np.random.default_rng(2), 0
    for _ in range(STUDIES):
        pairs = [
            (CensoredTime(x), CensoredTime(1.0)) for x in np.exp(rng.normal(0, 0.1, 30))
        ]
        wrong += any(
            holm_significance([compare_pairs(pairs[:n])]) != [Significance.INCONCLUSIVE]
            for n in looks
        )
    record_property("false_winners", wrong / STUDIES)
    assert wrong / STUDIES <= 0.055


def test_the_looks_spend_exactly_the_significance_level():
    shares = alpha_spending.UNANIMOUS_SHARE + sum(alpha_spending.LOOK_SHARES.values())
    assert shares == pytest.approx(1.0)


@pytest.mark.parametrize(
    ("comparisons", "repeats"), [(1, 6), (2, 7), (3, 8), (8, 9), (16, 10), (17, 11)]
)
def test_the_fewest_repeats_suffice_and_fewer_do_not(comparisons, repeats):
    clear = [(CensoredTime(1.0), CensoredTime(2.0))] * repeats
    assert min_pairs(comparisons) == repeats
    assert set(holm_significance([compare_pairs(clear)] * comparisons)) == {
        Significance.FASTER
    }
    assert set(holm_significance([compare_pairs(clear[1:])] * comparisons)) == {
        Significance.INCONCLUSIVE
    }


def test_a_single_look_p_value_is_not_enough_for_a_later_report():
    lines = summarize_runs(
        timed_runs("allreduce", [1.0] * 8), timed_runs("adpsgd", [1.01] + [0.8] * 7)
    )
    pairs = [
        (CensoredTime(row.target.seconds), CensoredTime(1.0))
        for row in lines[1].group.rows
    ]
    assert compare_pairs(pairs).single_test_p < 0.05
    assert (lines[1].significance, lines[1].more_repeats) == (
        Significance.INCONCLUSIVE,
        2,
    )


@pytest.mark.parametrize("gaps", [(0.2, 0.0), (0.0, 0.2), (0.1, 0.1)])
@pytest.mark.parametrize("seconds", [0.9, 1.1])
def test_a_difference_within_the_resolution_is_never_significant(seconds, gaps):
    reference = timed_runs("allreduce", [1.0] * 30, gap=gaps[0])
    lines = summarize_runs(reference, timed_runs("adpsgd", [seconds] * 30, gap=gaps[1]))
    assert (lines[1].significance, lines[1].more_repeats) == (
        Significance.INCONCLUSIVE,
        None,
    )
    assert lines[1].below_resolution
    lead = find_leader(lines).runner_up
    assert (lead.significant, lead.below_resolution) == (False, True)
    assert not winners.leads_every_repeat(*winners.sort_by_time(lines))
    (change,) = compare_runs(
        reference, timed_runs("allreduce", [seconds] * 30, gap=gaps[1])
    )
    assert (change.significance, change.is_regression) == (
        Significance.INCONCLUSIVE,
        False,
    )


def test_a_difference_beyond_the_resolution_is_significant():
    reference = timed_runs("allreduce", [1.0] * 6, gap=0.1)
    lines = summarize_runs(reference, timed_runs("adpsgd", [0.85] * 6, gap=0.1))
    assert (lines[1].significance, lines[1].below_resolution) == (
        Significance.FASTER,
        False,
    )
    assert winners.leads_every_repeat(lines[1], lines[0])
    assert compare_runs(reference, timed_runs("allreduce", [1.15] * 6, gap=0.1))[
        0
    ].is_regression


def test_misses_do_not_flatter_a_median_or_a_ratio():
    times = [1.6, 1.8, 1.9, 2.0, 2.0, 2.1, 2.2, 9.0, 9.0]
    _, line = summarize_runs(
        timed_runs("allreduce", [1.0] * 9), timed_runs("adpsgd", times, end=3.0)
    )
    _, whole = summarize_runs(
        timed_runs("allreduce", [1.0] * 9), timed_runs("adpsgd", times)
    )
    assert line.group.time_to_target.value == winners.median_seconds(line) == 2.0
    assert line.group.median_to_target(lambda row: row.target.epochs) == 2.0
    assert line.relative_to_reference.value == whole.relative_to_reference.value


@pytest.mark.parametrize(
    "times", [[1.0, 2.0, 9.0], [1.1, 1.5, 1.9, 2.0, 9.0, 9.0, 9.0]]
)
def test_a_ratio_is_finite_while_fewer_than_half_miss(times):
    reference = timed_runs("allreduce", [1.0] * len(times))
    _, line = summarize_runs(reference, timed_runs("adpsgd", times, end=3.0))
    assert line.relative_to_reference.value == pytest.approx(2.0)
    assert line.relative_to_reference.high == inf


def test_a_median_and_a_ratio_of_mostly_misses_are_bounds():
    slow = timed_runs("adpsgd", [1.5, 1.6, 4.0, 4.0, 4.0, 4.0, 4.0], end=3.0)
    reference, line = summarize_runs(timed_runs("allreduce", [1.0] * 7), slow)
    assert line.group.time_to_target.value == winners.median_seconds(line) == inf
    assert format_estimate(line.group.time_to_target) == "> 3.00"
    assert format_speedup(line.relative_to_reference) == f"> 3.00 {TIMES} slower"
    assert line.significance is Significance.SLOWER
    lead = find_leader([reference, line]).runner_up
    assert (
        format_speedup(lead.ratio, significant=lead.significant)
        == f"> 3.00 {TIMES} faster"
    )


def test_a_run_that_diverged_early_is_slower_and_a_crash_is_missing_data():
    reference, times = timed_runs("allreduce", [1.0] * 7), [0.05] + [9.0] * 6
    _, line = summarize_runs(
        reference, timed_runs("adpsgd", times[::-1], end=0.1, status="diverged")
    )
    assert (line.significance, line.relative_to_reference.value) == (
        Significance.SLOWER,
        inf,
    )
    assert format_speedup(line.relative_to_reference) == "slower"
    assert format_estimate(line.group.time_to_target) == "inf [0.0500, inf]"
    _, line = summarize_runs(
        reference, timed_runs("adpsgd", times, end=0.1, status="crashed")
    )
    assert (line.group.time_to_target.value, line.relative_to_reference.count) == (
        0.05,
        1,
    )
    assert winners.median_seconds(line) == inf


def test_history_draws_medians_with_misses():
    rows = [
        replace(row, provenance={"time_utc": f"2026-01-0{day}T00:00:00Z"})
        for day, misses in enumerate((0, 1, 5), 1)
        for row in timed_runs(
            "allreduce", [1.0] * (6 - misses) + [9.0] * misses, end=3.0
        )
    ]
    (result,) = trends.select_histories(SimpleNamespace(rows=rows))
    shown = [format_estimate(entry.time) for entry in result.entries]
    assert shown == ["1.00 [1.00, 1.00]", "1.00 [1.00, inf]", "> 3.00"]
    assert trend_chart.draw_history([result]).axes[0].get_ylim() == (0.0, 1.2)


@pytest.mark.slow
def test_a_report_of_mostly_misses_has_valid_json(tmp_path):
    for repeat in range(3):
        synthetic.save(
            synthetic.make_trace(trial("allreduce", repeat=repeat)), tmp_path
        )
        toy = synthetic.make_trace(trial("adpsgd", repeat=repeat))
        toy.arrays["loss_of_mean"] += repeat  # all but the first miss the target
        synthetic.save(toy, tmp_path)
    text = summary_files.to_json(report.read_report(tmp_path).studies, "")
    (study,) = json.loads(text, parse_constant=pytest.fail)["studies"]
    median = study["points"][1]["time_to_target_s"]
    assert median["value"] is None
    assert median["bound"] > 3.0


def test_repeats_in_which_both_missed_do_not_end_the_loop(run_sequentially):
    def measure(kind, repeat):
        seconds = 9.0 if repeat < 4 else 1.0 if kind == "adpsgd" else 2.0
        return timed_run(kind, repeat, seconds, end=3.0)

    _, line = run_sequentially(("allreduce", "adpsgd"), measure)
    assert (line.significance, len(line.group.rows)) == (Significance.FASTER, 10)


def test_the_loop_does_not_wait_for_the_control(run_sequentially):
    def measure(kind, repeat):
        return timed_run(kind, repeat, 0.5 if kind == "independent" else 1.0)

    lines = run_sequentially(("allreduce", "independent"), measure, repeats=2)
    assert [len(line.group.rows) for line in lines] == [2, 2]
    leader = find_leader(lines)
    assert (leader.best.algorithm, leader.runner_up) == ("allreduce", None)


def test_a_control_that_misses_is_not_a_regression():
    before = timed_runs("independent", [1.0] * 6)
    (change,) = compare_runs(before, timed_runs("independent", [9.0] * 6, end=3.0))
    assert (change.significance, change.is_regression) == (Significance.SLOWER, False)


@pytest.mark.parametrize(("repeats", "significant"), [(6, False), (7, True)])
def test_a_winner_of_three_needs_more_evidence_than_one_of_two(repeats, significant):
    times = {"adpsgd": 1.0, "dpsgd": 2.0, "allreduce": 3.0}
    lines = summarize_runs(
        *(timed_runs(kind, [time] * repeats) for kind, time in times.items())
    )
    leader = find_leader(lines)
    assert (leader.best.algorithm, leader.runner_up.over.algorithm) == (
        "adpsgd",
        "dpsgd",
    )
    assert leader.runner_up.ratio.value == pytest.approx(1 / 2)
    assert leader.reference.ratio.value == pytest.approx(1 / 3)
    assert leader.runner_up.significant is leader.reference.significant is significant


def test_a_winner_must_beat_every_other_algorithm():
    noisy = timed_runs("sgp", [0.5, 0.5] + [4.0] * 6)
    leader = find_leader(
        summarize_runs(
            timed_runs("adpsgd", [1] * 8), timed_runs("dpsgd", [2] * 8), noisy
        )
    )
    assert not leader.runner_up.significant
    assert [line.algorithm for line in leader.tied] == ["sgp"]
    assert find_leader(summarize_runs(timed_runs("adpsgd", [9.0], end=3.0))) is None

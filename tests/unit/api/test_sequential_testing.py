"""Adding repeats until differences are significant, and the resulting error rates."""

import shutil
from math import ceil
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
from msgspec import structs

from dsgd_bench import report
from dsgd_bench.analysis.aggregation import group_runs, summarize
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.analysis.decision.verdict import Certainty
from dsgd_bench.analysis.stats.paired import Significance
from dsgd_bench.api import sequential_testing
from dsgd_bench.api.sequential_testing import (
    UNCAPPED_REPEATS,
    additional_trials,
    run_until_significant,
)
from dsgd_bench.config.identity import trial_id
from dsgd_bench.report.answer.verdict import decide
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study
from dsgd_bench.study.outcomes import StudyOutcome
from tests.support.runs import synthetic
from tests.support.runs.timed_runs import (
    STUDIES,
    cached_trial,
    labels,
    summarize_runs,
    timed_run,
)

FOLDER = Path("toy")


def on_grid(seconds, gap):
    """Return the first evaluation point at the target, as old traces record it."""
    return ceil(seconds / gap) * gap if gap else seconds


@pytest.fixture
def run_sequentially(monkeypatch):
    """Return the loop of ``--until-significant``, with results kept in memory."""
    runs = []
    selected = SimpleNamespace(rows=runs)
    studies = [SimpleNamespace(folder=FOLDER, simulated=False, selected=selected)]
    monkeypatch.setattr(
        report, "read_report", lambda *_, **__: SimpleNamespace(studies=studies)
    )
    monkeypatch.setattr(sequential_testing.printing, "print_stderr", lambda _: None)
    monkeypatch.setattr(
        sequential_testing,
        "trial_id",
        lambda each: labels(each.algorithm.kind, each.repeat).id,
    )

    def loop(kinds, measure, repeats=6, most=30):
        def execute(study):
            runs.extend(measure(t.algorithm.kind, t.repeat) for t in study.trials)
            return StudyOutcome(FOLDER, 0.0, Machine())

        runs.clear()
        trials = tuple(
            cached_trial(kind, repeat=k) for kind in kinds for k in range(repeats)
        )
        sequential_testing.run_until_significant(
            Study("toy", FOLDER, trials), execute, most
        )
        return summarize_runs(runs)

    return loop


def claims_a_difference(lines):
    """Return whether the table or the verdict claims any difference."""
    (verdict,) = decide(lines)
    significant = any(
        line.significance in (Significance.FASTER, Significance.SLOWER)
        for line in lines
    )
    return significant or verdict.certainty is Certainty.SIGNIFICANT


GRIDS = {
    "exact times": {"allreduce": 0.0, "adpsgd": 0.0},
    "unequal grids": {"allreduce": 0.16, "adpsgd": 0.01},
}


@pytest.mark.exhaustive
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
def test_added_repeats_detect_a_real_difference(run_sequentially, record_property):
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


def test_repeats_in_which_both_missed_do_not_end_the_loop(run_sequentially):
    def measure(kind, repeat):
        seconds = 9.0 if repeat < 4 else 1.0 if kind == "adpsgd" else 2.0
        return timed_run(kind, repeat, seconds, end=3.0)

    _, line = run_sequentially(("allreduce", "adpsgd"), measure)
    assert (line.significance, len(line.group.runs)) == (Significance.FASTER, 10)


def test_no_repeats_are_added_for_the_control(run_sequentially):
    def measure(kind, repeat):
        return timed_run(kind, repeat, 0.5 if kind == "independent" else 1.0)

    lines = run_sequentially(("allreduce", "independent"), measure, repeats=2)
    assert [len(line.group.runs) for line in lines] == [2, 2]
    (verdict,) = decide(lines)
    assert (verdict.winner.algorithm, verdict.lead) == ("allreduce", None)


SEED = 5


def trials(*kinds, repeats=1):
    return [
        structs.replace(synthetic.make_trial(kind, repeat=repeat), seed=SEED + repeat)
        for kind in kinds
        for repeat in range(repeats)
    ]


def noisy_trace(trial, spread):
    """Return a trial's trace; AD-PSGD is faster by 5 %, give or take `spread`."""
    trace = synthetic.make_trace(trial, moments=400)
    if trial.algorithm.kind == "adpsgd":
        trace.arrays["moment_time"] *= 0.95 * (1 + spread * (-1) ** trial.repeat)
    return trace


def summaries_of(requested, spread):
    return compare_configs(
        group_runs([summarize(noisy_trace(trial, spread)) for trial in requested])
    )


def test_inconclusive_configuration_and_its_reference_get_repeats():
    requested = trials("allreduce", "adpsgd")
    added = list(
        additional_trials(requested, summaries_of(requested, 0.1), max_repeats=30)
    )
    for kind in ("allreduce", "adpsgd"):
        repeats = [each.repeat for each in added if each.algorithm.kind == kind]
        assert repeats == [1, 2, 3, 4, 5]  # significance needs at least six runs
    assert all(trial.seed == SEED + trial.repeat for trial in added)


def test_round_at_most_doubles_the_repeats():
    requested = trials("allreduce", "adpsgd", repeats=12)
    table = summaries_of(requested, 0.5)
    assert max(line.more_repeats or 0 for line in table) > 12
    assert len(list(additional_trials(requested, table, max_repeats=100))) == 2 * 12
    assert len(list(additional_trials(requested, table, max_repeats=15))) == 2 * 3
    assert list(additional_trials(requested, table, max_repeats=UNCAPPED_REPEATS)) == []


def test_significant_or_unrequested_configurations_get_no_repeats():
    requested = trials("allreduce", "adpsgd", repeats=6)
    assert (
        list(additional_trials(requested, summaries_of(requested, 0.0), max_repeats=30))
        == []
    )
    requested = trials("allreduce", "adpsgd")
    assert (
        list(
            additional_trials(
                requested[:0], summaries_of(requested, 0.1), max_repeats=30
            )
        )
        == []
    )


@pytest.mark.parametrize("spread", [0.0, 0.9])
@pytest.mark.slow
def test_repeats_stop_at_significance_or_the_limit(spread, tmp_path, capsys):
    rounds = []

    def run(study):
        rounds.append(len(study.trials))
        for trial in study.trials:
            synthetic.save(noisy_trace(trial, spread), tmp_path)
        return StudyOutcome(tmp_path, 0.0, Machine(), finished=len(study.trials))

    study = Study("toy", tmp_path, tuple(trials("allreduce", "adpsgd")))
    outcome, whole = run_until_significant(study, run, max_repeats=13)
    kept = 6 if spread == 0.0 else 13
    assert outcome.finished == sum(rounds) == len(whole.trials) == 2 * kept
    assert "inconclusive so far: adpsgd" in capsys.readouterr().err


@pytest.mark.parametrize("spread", [0.0, 0.9])
@pytest.mark.slow
def test_rerun_after_a_kill_selects_the_same_trials(spread, tmp_path):
    def run(study):
        for trial in study.trials:
            if not (tmp_path / trial_id(trial)).exists():
                synthetic.save(noisy_trace(trial, spread), tmp_path)
        return StudyOutcome(tmp_path, 0.0, Machine(), finished=len(study.trials))

    study = Study("toy", tmp_path, tuple(trials("allreduce", "adpsgd")))
    first = run_until_significant(study, run, max_repeats=8)[1].trials
    assert len(first) > len(study.trials)
    assert run_until_significant(study, run, max_repeats=8)[1].trials == first
    for unfinished in (first[-1:], first[3::2]):
        for trial in unfinished:
            shutil.rmtree(tmp_path / trial_id(trial))
        assert run_until_significant(study, run, max_repeats=8)[1].trials == first


def test_no_repeats_after_a_failure_or_without_the_option(tmp_path):
    study = Study("toy", tmp_path, tuple(trials("allreduce", "adpsgd")))

    def left(most, **what):
        outcome = StudyOutcome(tmp_path, 0.0, Machine(), **what)
        return run_until_significant(study, lambda _: outcome, most) == (outcome, study)

    assert left(9, failed=[(study.trials[0], "why")])
    assert left(9, locked=1)
    assert left(None, finished=2)

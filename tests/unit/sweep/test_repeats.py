"""Adding repeats until differences are significant, and the resulting error rates."""

from functools import cache
from math import ceil

import numpy as np
import pytest
from msgspec import structs

from dsgd_bench.analysis.aggregation import group_runs, summarize
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.analysis.decision.verdict import Certainty
from dsgd_bench.analysis.stats.paired import Significance
from dsgd_bench.config.identity import trial_id
from dsgd_bench.report.answer.verdict import decide
from dsgd_bench.sweep import plan
from dsgd_bench.sweep.experiment import Experiment
from dsgd_bench.sweep.repeats import (
    UNCAPPED_REPEATS,
    additional_trials,
)
from dsgd_bench.sweep.stages import Run, drive
from tests.support.runs import synthetic
from tests.support.runs.timed_runs import (
    STUDIES,
    cached_trial,
    labels,
    summarize_runs,
    timed_run,
)


def on_grid(seconds, gap):
    """Return the first evaluation point at the target, as old traces record it."""
    return ceil(seconds / gap) * gap if gap else seconds


@pytest.fixture
def run_sequentially(monkeypatch):
    """Return the loop of ``--until-significant``, with results kept in memory."""
    monkeypatch.setattr(
        "dsgd_bench.sweep.repeats.trial_id",
        lambda trial: labels(trial.algorithm.kind, trial.repeat).id,
    )

    def loop(kinds, measure, repeats=6, most=30):
        measure = cache(measure)

        def obtain(batch):
            return [
                Run(metrics=measure(x.algorithm.kind, x.repeat)) for x in batch.trials
            ]

        first = [cached_trial(kind, repeat=k) for kind in kinds for k in range(repeats)]
        answer = drive(plan.sweep(Experiment(first, max_repeats=most)), obtain)
        return summarize_runs([measure(x.algorithm.kind, x.repeat) for x in answer])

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


@pytest.mark.parametrize(("spread", "count"), [(0.0, 6), (0.9, 13)])
@pytest.mark.slow
def test_repeats_stop_at_significance_or_the_limit(spread, count):
    notes = []

    @cache
    def read(kind, repeat):
        return Run(
            metrics=summarize(noisy_trace(trials(kind, repeats=13)[repeat], spread))
        )

    def obtain(batch):
        notes.extend(batch.notes)
        return [read(trial.algorithm.kind, trial.repeat) for trial in batch.trials]

    experiment = Experiment(trials("allreduce", "adpsgd"), max_repeats=13)
    answer = drive(plan.sweep(experiment), obtain)
    assert len(set(map(trial_id, answer))) == len(answer) == 2 * count
    assert notes[0] == "inconclusive so far: adpsgd; adding 10 trials"


def test_only_the_option_adds_repeats():
    requested = trials("allreduce", "adpsgd")
    assert plan.has_one_batch(Experiment(requested))
    assert not plan.has_one_batch(Experiment(requested, max_repeats=9))

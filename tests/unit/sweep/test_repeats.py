"""Adding repeats until the intervals are narrow, and the resulting error rates."""

from functools import cache

import numpy as np
import pytest
from msgspec import structs

from dsgd_bench.analysis.aggregation import group_runs, summarize
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.analysis.decision.verdict import Certainty
from dsgd_bench.analysis.stats.speedup_interval import Significance
from dsgd_bench.config.identity import trial_id
from dsgd_bench.report.answer.verdict import decide
from dsgd_bench.sweep import plan
from dsgd_bench.sweep.experiment import Experiment
from dsgd_bench.sweep.repeats import (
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


def draw_times(rng, speedup, deviation):
    """Return a source of runs, given the deviation of the log ratio of two rows."""

    def measure(kind, repeat):
        seconds = float(np.exp(rng.normal(0.0, deviation / 2**0.5)))
        return timed_run(
            kind, repeat, seconds / (1 if kind == "allreduce" else speedup)
        )

    return measure


@pytest.mark.exhaustive
@pytest.mark.timeout(900)
@pytest.mark.parametrize(("most", "limit"), [(0, 0.06), (30, 0.08)])
@pytest.mark.parametrize("rivals", [["sgp"], ["sgp", "adpsgd", "dasgd", "dpsgd"]])
def test_an_equal_rival_rarely_wins(rivals, most, limit, run_sequentially):
    measure = draw_times(np.random.default_rng(36), 1.0, 0.4)
    wins = 0
    for _ in range(STUDIES):
        (verdict,) = decide(
            run_sequentially(["allreduce", *rivals], measure, most=most)
        )
        wins += verdict.result.rival_wins
    assert wins / STUDIES <= limit


@pytest.mark.slow
def test_a_speedup_of_1_4_wins_on_six_seeds(run_sequentially):
    measure = draw_times(np.random.default_rng(1), 1.4, 0.15)
    studies = (
        run_sequentially(["allreduce", "sgp"], measure, most=0) for _ in range(200)
    )
    assert sum(decide(lines)[0].result.rival_wins for lines in studies) >= 180


@pytest.mark.parametrize(("noise", "repeats"), [(0.0, 4), (0.2, 9), (0.9, 30)])
@pytest.mark.parametrize("speedup", [1.0, 9.0])
def test_the_repeats_depend_on_the_width_alone(
    speedup, noise, repeats, run_sequentially
):
    def measure(kind, repeat):
        seconds = speedup * np.exp(noise * (repeat % 2 - 0.5) * 1.8)
        return timed_run(kind, repeat, float(seconds) if kind == "allreduce" else 1.0)

    lines = run_sequentially(("allreduce", "sgp"), measure, repeats=1)
    assert [len(line.group.runs) for line in lines] == [repeats] * 2


def test_repeats_in_which_both_missed_do_not_end_the_loop(run_sequentially):
    def measure(kind, repeat):
        seconds = 9.0 if repeat < 4 else 1.0 if kind == "adpsgd" else 2.0
        return timed_run(kind, repeat, seconds, end=3.0)

    _, line = run_sequentially(("allreduce", "adpsgd"), measure)
    assert line.significance is Significance.FASTER


def test_no_repeats_are_added_for_the_control(run_sequentially):
    def measure(kind, repeat):
        return timed_run(kind, repeat, 0.5 if kind == "independent" else 1.0)

    lines = run_sequentially(("allreduce", "independent"), measure, repeats=2)
    assert [len(line.group.runs) for line in lines] == [2, 2]
    (verdict,) = decide(lines)
    assert verdict.certainty is Certainty.UNOPPOSED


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


def test_imprecise_configuration_and_its_reference_get_repeats():
    requested = trials("allreduce", "adpsgd")
    added = list(
        additional_trials(requested, summaries_of(requested, 0.1), max_repeats=30)
    )
    for kind in ("allreduce", "adpsgd"):
        repeats = [each.repeat for each in added if each.algorithm.kind == kind]
        assert repeats == [1, 2, 3]
    assert all(trial.seed == SEED + trial.repeat for trial in added)


def test_precise_or_unrequested_configurations_get_no_repeats():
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


@pytest.mark.parametrize(("spread", "count"), [(0.0, 4), (0.9, 13)])
@pytest.mark.slow
def test_repeats_stop_at_a_narrow_interval_or_the_limit(spread, count):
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
    assert notes[0] == "wide intervals so far: adpsgd, allreduce; adding 6 trials"


def test_only_the_option_adds_repeats():
    requested = trials("allreduce", "adpsgd")
    assert plan.has_one_batch(Experiment(requested))
    assert not plan.has_one_batch(Experiment(requested, max_repeats=9))

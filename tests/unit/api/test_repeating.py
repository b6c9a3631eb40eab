"""Adding repeats until the difference between algorithms is significant."""

import shutil

import pytest
from msgspec import structs

from dsgd_bench.analysis.aggregation import group_runs, summarize
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.api.sequential_testing import (
    UNCAPPED_REPEATS,
    additional_trials,
    run_until_significant,
)
from dsgd_bench.config.identity import trial_id
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study
from dsgd_bench.study.outcomes import StudyOutcome
from tests.support import synthetic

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


def test_repeats_are_added_to_what_is_open_and_to_its_reference():
    requested = trials("allreduce", "adpsgd")
    added = list(
        additional_trials(requested, summaries_of(requested, 0.1), max_repeats=30)
    )
    for kind in ("allreduce", "adpsgd"):
        repeats = [each.repeat for each in added if each.algorithm.kind == kind]
        assert repeats == [1, 2, 3, 4, 5]  # significance needs at least six runs
    assert all(trial.seed == SEED + trial.repeat for trial in added)


def test_few_repeats_are_doubled_at_most_whatever_they_seem_to_need():
    requested = trials("allreduce", "adpsgd", repeats=12)
    table = summaries_of(requested, 0.5)
    assert max(line.more_repeats or 0 for line in table) > 12
    assert len(list(additional_trials(requested, table, max_repeats=100))) == 2 * 12
    assert len(list(additional_trials(requested, table, max_repeats=15))) == 2 * 3
    assert list(additional_trials(requested, table, max_repeats=UNCAPPED_REPEATS)) == []


def test_points_that_are_told_or_of_another_study_get_no_more():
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
def test_a_study_is_repeated_until_it_is_told_or_has_enough(spread, tmp_path, capsys):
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
def test_the_same_trials_are_counted_again_and_after_a_kill(spread, tmp_path):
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


def test_nothing_is_added_after_a_failure_or_unasked(tmp_path):
    study = Study("toy", tmp_path, tuple(trials("allreduce", "adpsgd")))

    def left(most, **what):
        outcome = StudyOutcome(tmp_path, 0.0, Machine(), **what)
        return run_until_significant(study, lambda _: outcome, most) == (outcome, study)

    assert left(9, failed=[(study.trials[0], "why")])
    assert left(9, elsewhere=1)
    assert left(None, finished=2)

"""The stored confirmations of a pair on new seeds, and later runs."""

import pytest

from dsgd_bench.analysis.aggregation import group_runs
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.analysis.decision.confirmation import NEW_SEEDS, outvote_first_misses
from dsgd_bench.analysis.decision.ranking import decide_conditions
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.trace.command_record import StoredConfirmations
from tests.support.runs.report_verdicts import (
    make_runs,
    single_verdict,
    store_confirmation,
)

FASTER, SLOWER = [2.0] * NEW_SEEDS, [2.6] * NEW_SEEDS


def make_rows(leader=FASTER, baseline=SLOWER, **others):
    """Return the runs of each row, given the times of the pair on the new seeds."""
    times = {"adpsgd": [1.0, *leader], "allreduce-bucketed": [2.0, *baseline]}
    times |= {"dasgd": [1.2], "sgp": [3.0], "allreduce": [2.1]}
    times |= {kind.replace("_", "-"): own for kind, own in others.items()}
    return [make_runs(kind, *own) for kind, own in times.items()]


def confirm(*pair, **others):
    rows = make_rows(*pair, **others)
    forms = "allreduce", "allreduce-bucketed"
    stored = store_confirmation("adpsgd", "allreduce-bucketed", forms)
    return single_verdict(*rows, stored=stored)


@pytest.mark.parametrize("seconds", [2.0, None])
def test_a_lead_of_all_reduce_is_tested_too(seconds):
    verdict = single_verdict(make_runs("sgp", seconds), make_runs("allreduce", 1.0))
    assert verdict.result.remedy == "confirm"


def confirm_one_of_two(first_seconds, new_seconds, *added):
    """Confirm SGP against all-reduce, which takes 1 s; AD-PSGD was passed over."""
    return single_verdict(
        make_runs("sgp", first_seconds, *[new_seconds] * NEW_SEEDS),
        make_runs("allreduce", *[1.0] * (1 + NEW_SEEDS)),
        make_runs("adpsgd", 0.7),
        *added,
        stored=store_confirmation("sgp", "allreduce", ("sgp", "allreduce", "adpsgd")),
    )


@pytest.mark.parametrize("first_seconds", [0.8, 1.0, 1.5])
@pytest.mark.parametrize(("seconds", "winner"), [(0.5, "SGP"), (2.0, "all-reduce")])
def test_the_new_seeds_decide_whichever_side_led(first_seconds, seconds, winner):
    verdict = confirm_one_of_two(first_seconds, seconds)
    result = verdict.result
    assert (result.winner.name, result.basis) == (winner, "new seeds")
    assert (result.rival.name, result.speedup) == ("SGP", pytest.approx(1 / seconds))


def test_a_miss_in_the_first_run_does_not_hide_a_confirmed_lead():
    runs = make_runs("sgp", None, *[0.5] * NEW_SEEDS) + make_runs("adpsgd", 2.0)
    runs += make_runs("allreduce", *[1.0] * (1 + NEW_SEEDS))
    stored = store_confirmation("sgp", "allreduce", ("sgp", "allreduce", "adpsgd"))
    configs = outvote_first_misses(compare_configs(group_runs(runs)), stored)
    (verdict,) = decide_conditions(configs, stored=stored)
    assert verdict.result.winner.name == "SGP"
    assert verdict.result.speedup == pytest.approx(2.0)


@pytest.mark.parametrize(("seconds", "is_tested"), [(0.6, True), (2.6, False)])
def test_a_later_rival_is_tested_if_it_beats_the_one_that_lost(seconds, is_tested):
    verdict = confirm_one_of_two(1.5, 2.0, make_runs("dasgd", seconds))
    assert (verdict.result.remedy == "confirm") == is_tested


def test_rows_are_ranked_on_shared_seeds_and_only_new_seeds_give_the_lead():
    verdict = confirm()
    assert sorted(map(median_seconds, verdict.configs)) == [1.0, 1.2, 2.0, 2.1, 3.0]
    result = verdict.result
    assert (result.speedup, result.seeds) == (pytest.approx(1.3), NEW_SEEDS)


def test_rows_with_unequal_repeats_are_ranked_on_shared_seeds():
    verdict = single_verdict(
        make_runs("adpsgd", 1.0, 3.0, 3.0),
        make_runs("sgp", 1.5),
        make_runs("dasgd", 4.0),
    )
    assert (verdict.fastest.name, median_seconds(verdict.fastest)) == ("AD-PSGD", 1.0)


def test_run_counts_alone_are_no_confirmation():
    assert not single_verdict(*make_rows(), stored=StoredConfirmations()).confirmations


@pytest.mark.parametrize(
    "others",
    [
        {"dasgd": [1.2, 2.4], "sgp": [3.0, 3.0], "allreduce": [2.1, 2.2]},
        {"dasgd": [1.2, 1.7], "sgp": [3.0, 3.0], "allreduce": [2.1, 2.9]},
        {"dpsgd": [1.5]},
        {"allreduce_balanced": [2.5]},
    ],
    ids=["repeats", "closer-rival", "row", "slower-form"],
)
def test_later_runs_that_do_not_contradict_a_confirmation_keep_it(others):
    verdict = confirm(**others)
    assert verdict.winner.name == "AD-PSGD"
    assert verdict.result.speedup == pytest.approx(1.3)


@pytest.mark.parametrize("others", [{"dpsgd": [0.8]}, {"allreduce_balanced": [1.5]}])
def test_a_faster_row_needs_its_own_confirmation(others):
    verdict = confirm(**others)
    assert verdict.winner is None
    assert verdict.overtaken.result.speedup == pytest.approx(1.3)
    assert verdict.result.remedy == "confirm"


def test_a_lead_that_failed_gets_no_second_try():
    mixed = [2.0, 3.0] * 3
    verdict = confirm(mixed, dasgd=[1.2, 2.4], sgp=[3.0] * 2, allreduce=[2.1, 2.7])
    assert not verdict.record()["speedup_is_significant"]
    assert verdict.result.remedy != "confirm"


@pytest.mark.parametrize("finished", [0, 1])
def test_an_interrupted_confirmation_is_recognized_and_claims_nothing(finished):
    verdict = confirm(FASTER[:finished], SLOWER[:finished])
    assert verdict.interrupted.leader is verdict.fastest
    assert verdict.sentence.endswith("--confirm")
    assert verdict.winner is None


def test_the_summary_keeps_a_confirmation_that_a_later_row_has_overtaken():
    (record,) = confirm(dpsgd=[0.8]).record()["confirmations"]
    assert (record["leader"], record["seeds"]) == ("adpsgd", [1, 2, 3, 4, 5, 6])
    assert (record["speedup"], record["speedup_is_significant"]) == (
        pytest.approx(1.3),
        True,
    )


@pytest.mark.parametrize(("leader", "baseline"), [(0, 0), (1, 0), (1, 1)])
def test_later_repeats_count_only_if_both_rows_have_them(leader, baseline):
    verdict = confirm([*FASTER, *[2.0] * leader], [*SLOWER, *[2.6] * baseline])
    assert (verdict.result.basis == "runs") == bool(leader and baseline)


def test_a_confirmation_is_incomplete_while_one_row_lacks_a_seed():
    assert confirm(FASTER, SLOWER[:-1]).interrupted


@pytest.mark.parametrize(
    ("runs", "stands"), [(NEW_SEEDS, True), (NEW_SEEDS + 1, False)]
)
def test_a_row_that_was_passed_over_counts_again_with_seven_runs(runs, stands):
    verdict = confirm(allreduce=[1.9] * runs)
    assert (verdict.result.basis == "new seeds") == stands


def test_the_control_does_not_overtake_a_confirmed_row():
    assert confirm(independent=[0.1]).result.basis == "new seeds"

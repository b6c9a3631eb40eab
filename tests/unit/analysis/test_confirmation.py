"""The stored confirmations of a pair on new seeds, and later runs."""

from itertools import product

import pytest

from dsgd_bench.analysis.aggregation import group_runs
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.analysis.confirmation import (
    NEW_SEEDS,
    find_confirmations,
    find_standing,
    has_untested_lead,
    outvote_first_misses,
)
from dsgd_bench.analysis.decision.ranking import decide_conditions
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.trace.command_record import StoredConfirmations
from tests.support.runs.known_runs import add_seeds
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


@pytest.mark.parametrize("seconds", [0.95, 1.05, "crashed"])
def test_nothing_is_repeated_without_a_lead(seconds):
    verdict = single_verdict(make_runs("sgp", seconds), make_runs("allreduce", 1.0))
    assert not has_untested_lead(verdict.configs, ())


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
    assert bool(verdict.unconfirmed) == (first_seconds < 1.0 < seconds)
    assert not has_untested_lead(verdict.configs, verdict.confirmations)


def test_a_miss_in_the_first_run_does_not_hide_a_confirmed_lead():
    runs = make_runs("sgp", None, *[0.5] * NEW_SEEDS) + make_runs("adpsgd", 2.0)
    runs += make_runs("allreduce", *[1.0] * (1 + NEW_SEEDS))
    stored = store_confirmation("sgp", "allreduce", ("sgp", "allreduce", "adpsgd"))
    configs = outvote_first_misses(compare_configs(group_runs(runs)), stored)
    (verdict,) = decide_conditions(configs, stored=stored)
    assert verdict.result.winner.name == "SGP"
    assert verdict.result.speedup == pytest.approx(2.0)


@pytest.mark.parametrize(("seconds", "is_tested"), [(0.6, True), (1.6, False)])
def test_a_later_rival_is_tested_if_it_beats_the_one_that_lost(seconds, is_tested):
    verdict = confirm_one_of_two(1.5, 2.0, make_runs("dasgd", seconds))
    assert has_untested_lead(verdict.configs, verdict.confirmations) == is_tested


def test_rows_are_ranked_on_shared_seeds_and_only_new_seeds_give_the_lead():
    verdict = confirm()
    assert list(map(median_seconds, verdict.configs)) == [1.0, 1.2, 2.0, 2.1, 3.0]
    assert verdict.lead.significant
    assert verdict.lead.speedups == pytest.approx([1.3] * NEW_SEEDS)


def test_rows_with_unequal_repeats_are_ranked_on_shared_seeds():
    verdict = single_verdict(
        make_runs("adpsgd", 1.0, 3.0, 3.0),
        make_runs("sgp", 1.5),
        make_runs("dasgd", 4.0),
    )
    assert (verdict.winner.name, verdict.seconds) == ("AD-PSGD", 1.0)


def test_two_rows_with_many_seeds_are_ordered_by_all_of_them():
    verdict = single_verdict(
        make_runs("adpsgd", 1.0, *[3.0] * 19),
        make_runs("allreduce", *[2.0] * 20),
        make_runs("sgp", 1.9),
    )
    assert verdict.winner.name == "all-reduce"
    assert [row.name for row in verdict.close] == ["SGP"]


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
    assert (verdict.lead.significant, verdict.lead.speedup) == (
        True,
        pytest.approx(1.3),
    )
    assert not has_untested_lead(verdict.configs, verdict.confirmations)


@pytest.mark.parametrize("others", [{"dpsgd": [0.8]}, {"allreduce_balanced": [1.5]}])
def test_a_faster_row_needs_its_own_confirmation(others):
    verdict = confirm(**others)
    assert not verdict.lead.significant
    assert verdict.overtaken.lead.speedup == pytest.approx(1.3)
    assert has_untested_lead(verdict.configs, verdict.confirmations)


def test_a_lead_that_failed_gets_no_second_try():
    mixed = [2.0, 3.0] * 3
    verdict = confirm(mixed, dasgd=[1.2, 2.4], sgp=[3.0] * 2, allreduce=[2.1, 2.7])
    assert not verdict.record()["speedup_is_significant"]
    assert not has_untested_lead(verdict.configs, verdict.confirmations)


@pytest.mark.parametrize("finished", [0, 3])
def test_an_interrupted_confirmation_is_recognized_and_claims_nothing(finished):
    verdict = confirm(FASTER[:finished], SLOWER[:finished])
    assert verdict.interrupted.leader is verdict.winner
    assert verdict.sentence.endswith("--confirm")
    assert not verdict.lead.significant


@pytest.mark.slow
@pytest.mark.ci
def test_equal_rows_are_confirmed_in_one_of_the_64_equally_likely_outcomes():
    outcomes = product([1.0, 4.0], repeat=NEW_SEEDS)
    verdicts = [confirm(times, [2.0] * NEW_SEEDS) for times in outcomes]
    assert sum(x.record()["speedup_is_significant"] for x in verdicts) == 1


def test_the_summary_keeps_a_confirmation_that_a_later_row_has_overtaken():
    (record,) = confirm(dpsgd=[0.8]).record()["confirmations"]
    assert (record["leader"], record["seeds"]) == ("adpsgd", [1, 2, 3, 4, 5, 6])
    assert (record["speedup"], record["speedup_is_significant"]) == (
        pytest.approx(1.3),
        True,
    )


@pytest.mark.parametrize(("seconds", "has_held"), [(2.5, True), (2.7, False)])
def test_a_lead_has_held_if_the_rival_is_faster_on_the_new_seeds(seconds, has_held):
    (confirmation,) = confirm([seconds] * NEW_SEEDS).confirmations
    assert (confirmation.has_held, confirmation.is_reversed) == (has_held, not has_held)


@pytest.mark.parametrize(("leader", "baseline"), [(0, 0), (1, 0), (1, 1)])
def test_later_repeats_count_only_if_both_rows_have_them(leader, baseline):
    verdict = confirm([*FASTER, *[2.0] * leader], [*SLOWER, *[2.6] * baseline])
    assert verdict.confirmations[0].has_later_repeats == bool(leader and baseline)


def test_a_confirmation_is_incomplete_while_one_row_lacks_a_seed():
    assert confirm(FASTER, SLOWER[:-1]).interrupted


@pytest.mark.parametrize(
    ("runs", "stands"), [(NEW_SEEDS, True), (NEW_SEEDS + 1, False)]
)
def test_a_row_that_was_passed_over_counts_again_with_seven_runs(runs, stands):
    verdict = confirm(allreduce=[1.9] * runs)
    assert verdict.confirmations[0].is_superseded != stands


@pytest.mark.parametrize(
    ("has_seeds", "runs", "stands"),
    [(True, 1, True), (False, 1, False), (True, NEW_SEEDS, False)],
)
def test_a_faster_new_row_needs_six_runs_if_simulated_seeds_chose_the_pair(
    has_seeds, runs, stands
):
    leader, baseline, *_ = make_rows()
    added = make_runs("dpsgd", *[0.5] * runs)
    if has_seeds:
        added = add_seeds(added)
    configs = compare_configs(group_runs(add_seeds(leader) + baseline + added))
    stored = store_confirmation("adpsgd", "allreduce-bucketed", ["allreduce-bucketed"])
    assert bool(find_standing(configs, find_confirmations(configs, stored))) == stands


def test_the_control_does_not_overtake_a_confirmed_row():
    assert confirm(independent=[0.1]).has_confirmation

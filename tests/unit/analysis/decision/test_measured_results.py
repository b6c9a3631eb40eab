"""Results from measured runs, for rows whose throughput and samples are known."""

import pytest

from dsgd_bench.analysis.aggregation import group_runs
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.analysis.decision.doubts import DoubtKind, NoWinner
from dsgd_bench.analysis.decision.ranking import decide_conditions
from tests.support.runs.known_runs import change, disturb, measured_row, with_settings
from tests.support.runs.report_verdicts import (
    make_runs,
    single_verdict,
    store_confirmation,
)
from tests.support.runs.tuned_runs import search_record

both_directions = pytest.mark.parametrize(
    ("fast", "slow"), [("sgp", "allreduce"), ("allreduce", "sgp")]
)


def summarize(*rows):
    return compare_configs(group_runs([run for row in rows for run in row]))


def decide(*rows, **options):
    (verdict,) = decide_conditions(summarize(*rows), **options)
    return verdict


def list_doubts(verdict):
    return [doubt.kind for doubt in verdict.doubt_causes]


@pytest.mark.parametrize(("repeats", "outcome"), [(1, "ahead"), (2, "win"), (6, "win")])
@pytest.mark.parametrize(
    ("gain", "cost", "leader"),
    [
        (1.8, 1.2, "sgp"),
        (0.9, 0.6, "sgp"),
        (1.2, 1.8, "allreduce"),
        (0.6, 0.9, "allreduce"),
    ],
)
def test_the_speedup_is_the_gain_in_throughput_over_the_cost_in_samples(
    gain, cost, leader, repeats, outcome
):
    verdict = single_verdict(
        measured_row("sgp", 0.4 * gain, 3 * cost, repeats=repeats),
        measured_row("allreduce", 0.4, 3, repeats=repeats),
    )
    record = verdict.record()
    result = record["result"]
    assert (result["outcome"], result["leader"]) == (outcome, leader)
    assert result["winner"] == (leader if outcome == "win" else None)
    assert (result["rival"], result["baseline"]) == ("sgp", "allreduce")
    assert (result["basis"], result["seeds"]) == ("runs", repeats)
    assert (result["speedup"], result["is_bound"]) == (
        pytest.approx(gain / cost),
        False,
    )
    assert verdict.result.factors == pytest.approx((gain, cost))

    # These fields are the faster side's.
    power = 1 if leader == "sgp" else -1
    assert (record["winner"], record["fastest"]) == (result["winner"], leader)
    assert record["fastest_seconds"] == pytest.approx(7.5 * min(1, cost / gain))
    assert record["speedup"] == pytest.approx((gain / cost) ** power)
    assert record["throughput_ratio"] == pytest.approx(gain**power)
    assert record["sample_ratio"] == pytest.approx(cost**power)
    assert record["speedup_is_significant"] == (outcome == "win")


@both_directions
def test_a_miss_bounds_the_speedup_by_its_budget(fast, slow):
    missed = change(make_runs(slow, None), "quality", curve=((0.0, 2.0), (30.0, 0.6)))
    result = decide(make_runs(fast, 4.0), missed).result
    assert result.is_bound
    assert result.speedup == pytest.approx(36 / 4 if fast == "sgp" else 4 / 36)


def test_the_best_rival_faces_the_best_all_reduce():
    times = {"dasgd": 1.5, "sgp": 1.0, "allreduce": 4.0, "allreduce-bucketed": 3.0}
    verdict = decide(*(make_runs(kind, time) for kind, time in times.items()))
    assert [row.algorithm for row in verdict.configs] == sorted(times, key=times.get)
    record = verdict.record()
    assert record["rival"] == record["result"]["baseline"] == "allreduce-bucketed"
    assert (record["speedup"], record["result"]["speedup"]) == pytest.approx((3, 3))


@pytest.mark.parametrize(
    ("times", "reason"),
    [
        ({"sgp": [None], "allreduce": [None]}, NoWinner.MISSED),
        ({"sgp": [0.0], "allreduce": [1.0]}, NoWinner.MET_AT_START),
        ({"sgp": ["crashed"], "allreduce": ["crashed"]}, NoWinner.FAILED),
        ({"sgp": [1.0, 1.0, "diverged"], "allreduce": [None]}, NoWinner.UNSTABLE),
        ({"independent": [1.0]}, NoWinner.ONLY_CONTROL),
    ],
)
def test_each_reason_for_having_no_winner(times, reason):
    verdict = decide(*(make_runs(kind, *own) for kind, own in times.items()))
    assert (verdict.no_winner, verdict.result.outcome) == (reason, "no winner")


@pytest.mark.parametrize("kind", ["dasgd", "allreduce-bucketed"])
@pytest.mark.parametrize(
    ("status", "doubt"),
    [("crashed", DoubtKind.FAILED), ("diverged", DoubtKind.DIVERGED), (None, None)],
)
def test_a_row_without_a_known_time_makes_a_result_unreliable(kind, status, doubt):
    rows = make_runs("sgp", 1.0), make_runs("allreduce", 2.0), make_runs(kind, status)
    verdict = decide(*rows)
    assert list_doubts(verdict) == ([doubt] if doubt else [])
    assert verdict.result.outcome == ("unreliable" if doubt else "ahead")
    lacks_baseline = doubt and kind == "allreduce-bucketed"
    assert verdict.result.speedup == (None if lacks_baseline else pytest.approx(2))
    assert verdict.record()["speedup"] == (None if doubt else verdict.result.speedup)


@pytest.mark.parametrize(
    ("kind", "factor", "is_missed"),
    [("dasgd", 1.0, True), ("dasgd", 4.0, False), ("independent", 1.0, False)],
)
def test_an_absent_trial_counts_only_in_its_own_condition(kind, factor, is_missed):
    (absent,) = make_runs(kind, 1.0, factor=factor)
    rows = make_runs("sgp", 1.0), make_runs("allreduce", 2.0)
    doubts = list_doubts(decide(*rows, absent=[absent.trial]))
    assert doubts == ([DoubtKind.ABSENT] if is_missed else [])


@pytest.mark.parametrize(("slowed", "is_doubted"), [(1.099, False), (1.101, True)])
def test_new_settings_may_slow_all_reduce_by_a_tenth(slowed, is_doubted):
    rows = make_runs("sgp", 1.0), make_runs("allreduce", 2 * slowed)
    verdict = decide(*rows, revised=summarize(make_runs("allreduce", 2.0)))
    assert list_doubts(verdict) == ([DoubtKind.REVISED] if is_doubted else [])


@pytest.mark.parametrize(
    ("left", "is_doubted"), [(0.26, False), (0.24, True), (0.0, True)]
)
def test_a_fault_counts_if_it_could_explain_the_lead(left, is_doubted):
    """Without the fault, the loser might have needed the fraction `left` of 8 s."""
    winner, loser = make_runs("sgp", 2.0), make_runs("allreduce", 8.0)
    doubts = list_doubts(decide(winner, disturb(loser, 1 - left)))
    assert doubts == ([DoubtKind.DISTURBED] if is_doubted else [])


@pytest.mark.parametrize(("seconds", "is_close"), [(2.99, True), (3.01, False)])
def test_the_control_competes_within_one_and_a_half_times_the_best(seconds, is_close):
    rows = make_runs("allreduce", 2.0), make_runs("sgp", 4.0)
    record = decide(*rows, make_runs("independent", seconds)).record()
    assert record["control_is_competitive"] == is_close


@pytest.mark.parametrize(("ratio", "winner"), [(1.5, "sgp"), (0.5, "allreduce")])
def test_a_confirmation_holds_only_if_the_new_seeds_agree(ratio, winner):
    verdict = decide(
        make_runs("sgp", *[1.0] * 7),
        make_runs("allreduce", 3.0, *[ratio] * 6),
        stored=store_confirmation("sgp", "allreduce"),
    )
    (confirmation,) = verdict.confirmations
    assert confirmation.record()["speedup"] == pytest.approx(ratio)
    assert verdict.winner.algorithm == winner
    assert verdict.result.speedup == pytest.approx(ratio)


def test_one_invalid_run_of_several_makes_a_result_unreliable():
    winner, loser = make_runs("sgp", 1.0, 1.0), make_runs("allreduce", 2.0, 2.0)
    verdict = decide(winner, loser, invalid={loser[1].trial.id})
    assert list_doubts(verdict) == [DoubtKind.INVALID]
    assert (verdict.result.outcome, verdict.result.leader) == ("unreliable", None)


def test_a_row_that_diverged_once_leaves_the_others_their_winner():
    verdict = decide(
        make_runs("sgp", 1.0, 1.0, "diverged"), make_runs("allreduce", 2.0)
    )
    assert (verdict.no_winner, verdict.fastest.algorithm) == (None, "allreduce")


def test_the_most_disturbed_row_counts():
    winner, loser = make_runs("sgp", 2.0), make_runs("allreduce", 8.0)
    verdict = decide(winner, disturb(loser, 0.9), disturb(make_runs("dasgd", 3.0), 0.5))
    assert [doubt.disturbance.worst_rank for doubt in verdict.doubt_causes] == [0.9]


def test_an_absent_trial_of_another_problem_is_no_rival():
    (absent,) = with_settings(make_runs("dasgd", 1.0), {"problem.kind": "mlp"})
    rows = make_runs("sgp", 1.0), make_runs("allreduce", 2.0)
    assert not list_doubts(decide(*rows, absent=[absent.trial]))


@pytest.mark.parametrize(("ratio", "close"), [(1.099, ["dasgd"]), (1.101, [])])
def test_a_rival_within_a_tenth_of_the_best_one_is_named(ratio, close):
    times = {"sgp": 2.0, "dasgd": 2 * ratio, "allreduce": 2.1}
    result = decide(*(make_runs(kind, time) for kind, time in times.items())).result
    assert [row.algorithm for row in result.close_rivals] == close


@pytest.mark.parametrize(
    ("told", "untold", "speedup"),
    [(1.0, (3.0, 5.0), 1.5), (1.0, (None, 1.5), 0.75), (4.0, (3.0, 5.0), None)],
)
def test_a_told_baseline_comes_with_the_speedup_over_the_best_untold_one(
    told, untold, speedup
):
    dropping = make_runs("allreduce-balanced", told)
    verdict = decide(
        make_runs("sgp", 2.0),
        change(dropping, "trial", settings={"drop_stragglers": True}),
        make_runs("allreduce", untold[0]),
        make_runs("allreduce-bucketed", untold[1]),
    )
    assert verdict.result.untold_speedup == pytest.approx(speedup)


def test_only_the_largest_size_is_offered_a_confirmation():
    rows = []
    for ranks in 2, 8:
        for kind, seconds in ("sgp", 1.0), ("allreduce", 2.0):
            runs = with_settings(make_runs(kind, seconds), {"ranks": ranks})
            rows.append(change(runs, "trial", ranks=ranks, nodes=ranks))
    remedies = [x.result.remedy for x in decide_conditions(summarize(*rows))]
    assert remedies == ["repeats", "confirm"]


def test_one_crash_among_unreadable_runs_is_a_failure():
    (crashed,) = make_runs("sgp", "crashed")
    unreadable = change(make_runs("allreduce", "crashed"), status="unreadable")
    assert decide([crashed], unreadable).no_winner is NoWinner.FAILED


def test_a_verdict_is_tuned_only_if_every_row_is():
    search = search_record({"optimizer.lr": 0.1})
    tuned = change(make_runs("sgp", 1.0), "trial", tuning=search)
    assert decide(tuned).tuned
    assert not decide(tuned, make_runs("allreduce", 2.0)).tuned


@both_directions
@pytest.mark.parametrize(
    ("search", "allowance"), [({}, 1.1), ({"global_batch": 64}, 1.05)]
)
@pytest.mark.parametrize("excess", [0.999, 1.001])
def test_a_win_must_exceed_the_allowance(fast, slow, search, allowance, excess):
    tuning = search_record({"optimizer.lr": 0.1}, **search)
    rows = [
        change(runs, "trial", tuning=tuning, origins={"rate": "searched"})
        for runs in (
            make_runs(fast, 1.0, 1.0),
            make_runs(slow, *[allowance * excess] * 2),
        )
    ]
    assert decide(*rows).record()["winner"] == (fast if excess > 1 else None)


@pytest.mark.parametrize(
    ("baseline", "outcome", "advised"),
    [
        ([1.09] * 2, "too close to call", "allreduce"),  # it ends at 1.199
        ([1.095] * 2, "ahead", "sgp"),
        ([0.6, 1.1] * 3, "too close to call", "allreduce"),
        ([1.05], "ahead", "sgp"),
    ],
)
def test_all_reduce_is_advised_if_the_interval_ends_below_1_2(
    baseline, outcome, advised
):
    rows = make_runs("sgp", *[1.0] * len(baseline)), make_runs("allreduce", *baseline)
    result = decide(*rows).record()["result"]
    assert (result["outcome"], result["advised"]) == (outcome, advised)


def test_a_short_budget_of_all_reduce_decides_nothing():
    result = decide(
        make_runs("sgp", 90.0, 90.0), make_runs("allreduce", None, None)
    ).result
    assert (result.outcome, result.leader.name, result.is_bound) == (
        "ahead",
        "SGP",
        True,
    )


@pytest.mark.parametrize(
    ("others", "winner"), [((), "sgp"), (("dasgd", "dpsgd"), None)]
)
def test_more_rivals_widen_the_interval(others, winner):
    rows = [make_runs(kind, *[9.0] * 6) for kind in others]
    rows += make_runs("sgp", *[1.0] * 6), make_runs("allreduce", *[1.08, 1.7] * 3)
    verdict = decide(*rows)
    assert verdict.record()["winner"] == winner
    assert (verdict.result.rival.significance.value == "faster") == bool(winner)


@pytest.mark.parametrize(
    ("own", "other", "wins"), [(1.05, 1.3, False), (1.05, 1.2, True), (1.3, 1.05, True)]
)
def test_the_interval_covers_the_losers_cost_of_shared_cores(own, other, wins):
    verdict = decide(
        change(make_runs("sgp", 1.0, 1.0), "times", sharing_cost=own),
        change(make_runs("allreduce", 1.2, 1.2), "times", sharing_cost=other),
    )
    assert bool(verdict.winner) == (verdict.result.interval[0] > 1) == wins

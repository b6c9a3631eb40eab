"""The search for the best plans: the fair baseline, and properties of the answer."""

import math
import random
from dataclasses import replace
from operator import truediv

import pytest

from dsgd_bench.report.tables.numbers import format_duration
from dsgd_bench.spec.network import PRESETS
from dsgd_bench.tools.recommender.conditions import Conditions
from dsgd_bench.tools.recommender.prediction.answer import describe_verdict
from dsgd_bench.tools.recommender.prediction.cluster import Cluster
from dsgd_bench.tools.recommender.prediction.layout import WorkerLayout
from dsgd_bench.tools.recommender.prediction.prediction import MARGIN
from dsgd_bench.tools.recommender.prediction.predictor import Forecast, Predictor
from dsgd_bench.tools.recommender.prediction.run_length import RankBatch, list_batches
from dsgd_bench.tools.sample_factors.factor import Factor, Source
from tests.support.studies.plans import only, predict

H100S = {"nodes": 8, "profile": "nvlink-efa", "parameters": "7B"}

NOISE = 1.03
"""Allowance for the sampled gradient times, and for the grid of nodes and batches."""


def test_one_node_is_the_baseline_on_slow_links():
    found = only("kind=localsgd", **H100S, bandwidth=1e8)
    compute = 6 * 7e9 * 140e9 / (8 * 0.4 * 989e12)
    assert found.recommended is found.baseline
    assert found.baseline.plan.layout == WorkerLayout(1, 8, is_sharded=True)
    assert compute < found.baseline.seconds.value < 1.1 * compute
    assert only("kind=localsgd", **H100S | {"nodes": 1}).baseline == found.baseline


def test_baseline_accumulates_up_to_the_optimum_of_the_law():
    """The time (1 / B + 1 / B_crit) (c B + T) is least at B = sqrt(B_crit T / c)."""
    baseline = only("kind=allreduce", **H100S, bandwidth=1e10).baseline
    per_token, transfer = 0.87 / 8192 / 64, 2 * 7 / 8 * 14e9 * 8 / 0.85e10
    critical = baseline.length.critical_batch
    least = 140e9 * (math.sqrt(per_token) + math.sqrt(transfer / critical)) ** 2
    assert baseline.seconds.value == pytest.approx(least, rel=0.03)
    fixed = only("kind=allreduce", **H100S, bandwidth=1e10, global_batch="4M")
    for each in fixed.baseline, *fixed.other_baselines:
        assert each.plan.global_batch == pytest.approx(4e6, rel=0.02)


@pytest.mark.parametrize("fault", [{"slow": 4.0}, {"link_bandwidth": 1e9}])
def test_baseline_leaves_out_the_slow_node(fault):
    found = only("kind=allreduce", **H100S | {"nodes": 12}, **fault)
    assert found.baseline.plan.layout.workers == 11
    assert found.cluster.unused(found.baseline.plan.layout) == [0]


def test_recorded_speeds_name_the_node_to_leave_out(tmp_path):
    (tmp_path / "speeds.csv").write_text("seconds,rank,factor\n0,2,5\n1000,2,5\n")
    found = only("kind=allreduce", ranks=4, bytes=999, speeds=tmp_path / "speeds.csv")
    assert found.cluster.unused(found.baseline.plan.layout) == [2]


def test_balancing_wins_if_many_ranks_are_somewhat_slow():
    given = Conditions(4, bytes=10**6, slow=2.0, slow_ranks=2)
    found = Predictor(given).answer(given)
    assert found.answer == "allreduce-balanced"
    assert found.gain(found.winner) == pytest.approx(16 / 11, rel=0.03)


def test_safer_answer_on_faster_links_still_states_the_shorter_time():
    streaming = "kind=diloco", "every=15", "fragments=8", "tau=1"
    slow, fast = (only(*streaming, **H100S, bandwidth=each) for each in (4e10, 1e11))
    assert (slow.answer, fast.answer) == ("diloco", "allreduce")
    cautious, expected = slow.winner.cautious_seconds, fast.fastest.seconds.value
    assert (
        expected <= slow.winner.seconds.value < fast.baseline.seconds.value < cautious
    )
    assert format_duration(cautious) in describe_verdict(slow)
    assert f"expected to take {format_duration(expected)}" in describe_verdict(fast)


def test_no_plan_beats_the_recommended_one_throughout_its_interval():
    """Whatever the sources and the widths of the sample factors are."""
    given, draw = Conditions(2, parameters="1B"), random.Random(0)
    cluster, baseline = Cluster(given), predict(given, "allreduce")
    timed = [predict(given, "sgp", batch=RankBatch(1024, 8, n)) for n in (1, 999)]

    def draw_plan():
        plan = draw.choice(timed)
        k = plan.break_even(baseline) * draw.uniform(0.5, 1.2)
        ends = k / draw.uniform(1, 1.5), k * draw.uniform(1, 2)
        source = draw.choice([Source.LAW, Source.PUBLISHED])
        return replace(plan, factor=Factor(k, *ends, source, ""))

    for _ in range(300):
        found = Forecast(cluster, baseline, (draw_plan(), draw_plan(), draw_plan()))
        best, lead = found.recommended, 1.0 if found.winner else 1.05
        assert found.order[0] is best
        for rival in baseline, *found.advisable:
            assert min(map(truediv, best.seconds, rival.seconds)) <= lead
            assert min(map(truediv, found.speedup(rival), found.speedup(best))) <= lead
            if found.is_faster(rival):
                assert best.seconds.value <= rival.seconds.value


def test_each_end_of_a_speedup_comes_from_the_opposite_end_of_k():
    baseline = predict(Conditions(2, parameters="1B"), "allreduce")
    other = replace(
        predict(Conditions(2, parameters="1B"), "sgp"),
        factor=Factor(2.0, 2.0, 8.0, Source.USER_FILE, ""),
    )
    value, low, high = other.speedup(baseline)
    assert value == pytest.approx(other.break_even(baseline) / 2)
    assert high == pytest.approx(value * MARGIN)
    assert low == pytest.approx(value / 4, rel=0.01)


def test_error_of_the_batch_law_widens_the_interval():
    given = Conditions(2, parameters="1B")
    small, large = (
        predict(given, "allreduce", batch=RankBatch(1024, 8, n)) for n in (1, 999)
    )
    assert small.seconds.high == pytest.approx(MARGIN * small.seconds.value, rel=0.001)
    assert large.seconds.high > 1.1 * MARGIN * large.seconds.value


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["localsgd", "sgp"])
def test_search_finds_the_best_of_all_plans(kind):
    found = only(f"kind={kind}", ranks=4, parameters="10M", slow=1.5, tokens="100M")
    costs = [
        predict(found.conditions, kind, WorkerLayout(workers), batch).cost
        for workers in (2, 3, 4)
        for batch in list_batches(found.cluster.length, workers)
    ]
    assert found.predictions[0].cost < NOISE * min(costs)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2 * len(PRESETS)))
def test_more_resources_never_lengthen_the_answer(seed):
    choose = random.Random(seed).choice
    profile = sorted(PRESETS)[seed % len(PRESETS)]
    sizes = ["125M", "1B", *["7B"] * (PRESETS[profile].ranks_per_node > 1)]
    values = {
        "profile": profile,
        "parameters": choose(sizes),
        "nodes": choose([2, 3, 5, 9]),
        "bandwidth": choose([1e8, 1e9, 1e10, 1e11]),
        "slow": choose([1.0, 1.5, 4.0]),
        "global_batch": choose([2**19, 2**21]),
    }
    predictor = Predictor(Conditions(**values))
    before = predictor.answer(Conditions(**values))
    for change in (
        {"global_batch": None},
        {"nodes": values["nodes"] + choose([1, 4])},
        {"bandwidth": values["bandwidth"] * choose([2, 10])},
    ):
        values |= change
        after = predictor.answer(Conditions(**values), [before.answer])
        assert after.baseline.cost < NOISE * before.baseline.cost, values
        # The advice follows the expected time, so its own cautious cost may rise.
        least = min(each.cost for each in (after.baseline, *after.ranked))
        assert least < NOISE * before.recommended.cost, values
        promised = before.recommended.seconds.value
        assert after.fastest.seconds.value < NOISE * promised, values
        before = after
    one_node = Conditions(**values | {"nodes": 1, "bandwidth": None, "slow": 1.0})
    alone = predictor.answer(one_node).baseline
    for each in after.baseline, *after.ranked:
        assert each.speedup(alone).value <= after.cluster.nodes(each.plan.layout)
        assert each.plan.memory_bytes < after.cluster.model.gpu.memory

"""The speedup from measured times per sample and simulated seeds."""

import json
from dataclasses import replace
from math import hypot, sqrt

import pytest

from dsgd_bench.analysis.decision.estimate import (
    MACHINE_ERROR,
    list_candidates,
)
from dsgd_bench.analysis.metrics.disturbance import Disturbance
from dsgd_bench.analysis.metrics.run_record import StalenessMetrics, TrafficMetrics
from dsgd_bench.trace.seed_record import SeedRecord
from tests.support.runs.report_verdicts import (
    make_runs,
    single_verdict,
    store_confirmation,
    with_seeds,
)
from tests.unit.analysis.decision.test_estimated_results import find_factor


def make_row(kind, seconds, mean_epochs=1.0, **record):
    """Return one run of one epoch, whose seeds need `mean_epochs`."""
    return with_seeds(make_runs(kind, seconds), mean_epochs, **record)


def test_the_speedup_is_the_measured_throughput_over_the_simulated_samples():
    verdict = single_verdict(make_row("dasgd", 1.0, 1.2), make_row("allreduce", 1.8))
    estimate = verdict.estimate
    assert estimate.speedup == pytest.approx(1.8 / 1.2)
    assert estimate.factors == pytest.approx((1.8, 1.2))
    margin = find_factor(sqrt(2) * MACHINE_ERROR)  # the seeds affect both rows alike
    assert estimate.interval == pytest.approx((1.5 / margin, 1.5 * margin))

    record = json.loads(json.dumps(verdict.record()))
    assert record["estimated_speedup"] == pytest.approx(1.5)
    assert record["estimated_speedup_is_significant"]
    assert record["speedup"] == pytest.approx(1.5)


def test_the_interval_includes_the_error_of_the_measured_throughput():
    rows = make_row("sgp", 1.0, throughput_error=0.2), make_row("allreduce", 1.3)
    estimate = single_verdict(*rows).estimate
    error = hypot(0.2, MACHINE_ERROR, MACHINE_ERROR)
    assert estimate.interval[0] == pytest.approx(1.3 / find_factor(error))
    assert not estimate.winner


def test_both_rows_are_the_best_on_average_and_not_on_the_measured_seed():
    estimate = single_verdict(
        make_row("dasgd", 1.0, 1.2),
        make_row("adpsgd", 1.1),
        make_row("allreduce", 1.5, 1.2),
        make_row("allreduce-bucketed", 1.6),
    ).estimate
    assert estimate.rival.algorithm == "adpsgd"
    assert estimate.baseline.algorithm == "allreduce-bucketed"


@pytest.mark.parametrize(
    ("record", "words"),
    [
        ({"staleness": 7.8, "bytes_out": 900.0}, None),
        ({"staleness": 10.5}, "staleness of 7.1, but of 10.5"),
        ({"staleness": 5.9}, "staleness"),
        ({"bytes_out": 1200.0}, "1,000 bytes per gradient, but 1,200"),
        ({"mean_epochs": 1.5}, "needed 0.67 times the samples"),
        ({"mean_epochs": 0.6}, "needed 1.67 times the samples"),
        ({"missed": 9}, "misses the target on 9 of 32"),
    ],
)
@pytest.mark.parametrize("other_seconds", [1.05, 9.0])
def test_a_simulation_unlike_the_run_is_withheld(record, words, other_seconds):
    (run,) = make_row("dasgd", 1.0, **record)
    measured = {"staleness": StalenessMetrics(mean=7.1)}
    run = replace(run, traffic=TrafficMetrics(bytes_out=1000.0), **measured)
    others = make_row("adpsgd", other_seconds), make_row("allreduce", 2.0)
    fields = single_verdict([run], *others).record()
    assert (fields["estimated_speedup"] is None) == bool(words)
    assert words in fields["estimate_withheld"] if words else fields["estimate_seeds"]


def test_only_rows_near_all_reduce_and_the_fastest_row_are_simulated():
    def list_kinds(**times):
        verdict = single_verdict(*(make_row(*item) for item in times.items()))
        return {config.algorithm for config in list_candidates(verdict.configs)}

    assert list_kinds(allreduce=1.0, sgp=1.1, dasgd=1.2) == {"allreduce", "sgp"}
    assert list_kinds(allreduce=2.0, sgp=1.0, dasgd=1.5) == {"allreduce", "sgp"}
    far = {"sgp": 1.2, "adpsgd": 1.3, "dasgd": 1.4, "independent": 1.0}
    assert list_kinds(allreduce=1.0, **far) == {"allreduce", "sgp", "adpsgd"}
    assert not list_kinds(allreduce=None, sgp=1.0)


def test_real_seeds_and_doubts_outrank_the_estimate():
    def make_pair(runs):
        times = {"sgp": 1.0, "allreduce": 2.0}
        return [with_seeds(make_runs(x, *[t] * runs)) for x, t in times.items()]

    third, stored = make_row("dasgd", 5.0), store_confirmation("sgp", "allreduce")
    assert single_verdict(*make_pair(3), third).estimate.speedup == pytest.approx(2)
    assert single_verdict(*make_pair(7), third, stored=stored).estimate is None
    assert single_verdict(*make_pair(6)).estimate is None
    pair = make_pair(1)
    assert single_verdict(*pair, invalid={pair[0][0].trial.id}).estimate is None


def test_a_row_without_seeds_leaves_no_estimate():
    (run,), baseline = make_row("sgp", 1.0), make_row("allreduce", 2.0)
    assert single_verdict([replace(run, seed_record=None)], baseline).estimate is None
    blocked = replace(run, seed_record=SeedRecord(obstacle="it is large"))
    assert single_verdict([blocked], baseline).estimate.reason == "it is large"


def test_an_obstacle_outranks_a_deferred_simulation():
    records = SeedRecord(obstacle="of a plug-in"), SeedRecord(is_deferred=True)
    runs = *make_row("sgp", 1.0), *make_row("allreduce", 2.0)
    pairs = zip(runs, records, strict=True)
    verdict = single_verdict([replace(run, seed_record=x) for run, x in pairs])
    assert verdict.estimate.reason == "of a plug-in"
    assert verdict.result.remedy == "confirm"


def slow_down_later(run, factor):
    """Return a run whose samples take longer on average than until its target."""
    return replace(
        run, times=replace(run.times, per_epoch=factor * run.times.per_epoch)
    )


@pytest.mark.parametrize("late", ["sgp", "allreduce"])
@pytest.mark.parametrize("factor", [1.12, 1.2, 1.3, 3.0])
def test_a_slowdown_after_the_target_gives_nobody_a_speedup(late, factor):
    runs = *make_row("sgp", 1.0), *make_row("allreduce", 1.0)
    estimate = single_verdict(
        [slow_down_later(x, factor) if x.trial.algorithm == late else x for x in runs]
    ).estimate
    if factor > 1.25:
        assert estimate.reason.endswith("changed during its run")
    else:
        assert estimate.speedup == pytest.approx(1.0)


def disturb(runs, lost):
    times = replace(runs[0].times, disturbance=Disturbance(lost, lost, "steal"))
    return [replace(runs[0], times=times)]


@pytest.mark.parametrize(("fast", "slow"), [("sgp", "allreduce"), ("allreduce", "sgp")])
@pytest.mark.parametrize(("lost", "wins"), [(0.1, True), (0.17, False)])
def test_a_win_must_survive_the_disturbance_of_the_loser(fast, slow, lost, wins):
    verdict = single_verdict(make_row(fast, 1.0), disturb(make_row(slow, 1.3), lost))
    assert bool(verdict.result.winner) == wins
    low, high = verdict.result.interval
    assert low < (1.3 * (1 - lost)) ** (1 if fast == "sgp" else -1) < high


def test_a_disturbance_among_the_rivals_keeps_their_win():
    rivals = make_row("dasgd", 1.0, 1.1), disturb(make_row("adpsgd", 1.03), 0.11)
    verdict = single_verdict(*rivals, make_row("allreduce", 1.4))
    assert verdict.doubts
    assert verdict.result.winner.algorithm == "adpsgd"


@pytest.mark.parametrize(
    ("kind", "shards", "is_kept"),
    [
        ("sgp", "even", True),
        ("sgp", "dirichlet", False),
        ("diloco", "even", False),
        ("easgd", "even", False),
    ],
)
def test_the_wrong_seeds_of_format_1_are_simulated_again(kind, shards, is_kept):
    runs = (
        *make_row(kind, 1.0, dsgd_format=1),
        *make_row("allreduce", 2.0, dsgd_format=1),
    )
    trials = (
        replace(x.trial, factors={**x.trial.factors, "problem.shards.by": shards})
        for x in runs
    )
    verdict = single_verdict(
        [replace(x, trial=y) for x, y in zip(runs, trials, strict=True)]
    )
    assert (verdict.estimate is not None) == is_kept


def test_a_confirmed_leader_of_the_estimate_outranks_a_luckier_run():
    pair = make_runs("sgp", *[1.0] * 7), make_runs("allreduce", *[2.0] * 7)
    stored = store_confirmation("sgp", "allreduce")
    verdict = single_verdict(
        *map(with_seeds, pair), make_row("dasgd", 0.95), stored=stored
    )
    assert (verdict.result.winner.algorithm, verdict.result.basis) == (
        "sgp",
        "new seeds",
    )

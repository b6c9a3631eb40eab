"""The pilot's rates and budgets, for runs whose epochs to the target are known."""

import math
from dataclasses import dataclass

import pytest
from msgspec import structs

from dsgd_bench.config import read_study
from dsgd_bench.config.cells.protocols import Search
from dsgd_bench.spec.trial import OptimizerSpec
from dsgd_bench.study.pilot import (
    baseline,
    derived_searches,
    other_searches,
    workload_search,
)
from dsgd_bench.study.pilot.runs import PilotRuns, list_references
from dsgd_bench.study.stacked.curves import Curve
from dsgd_bench.study.stacked.grid_search import Outcome

DIVERGES = None


def make_search(kind="allreduce", ranks=8, accumulation=1, **fields):
    """Return a search that reached the target after 10 of its 20 epochs."""
    search = Search(
        kind, ranks, accumulation, 0.0, 1.0, 0.0, 20, 10, 0.0, False, *[0] * 5
    )
    return structs.replace(search, **fields)


def make_curve(needed, budget=20.0):
    """Return a loss that falls evenly from 2, and meets 1 after the `needed` epochs."""
    curve = Curve()
    curve.add(0.0, 2.0, 1.0)
    loss = math.inf if needed is DIVERGES else 2 - budget / needed
    curve.add(budget, loss, loss - 1)
    return curve


@pytest.fixture(scope="module")
def reference():
    changes = ["problem.hidden=[4]", "slowdown.kind=none", "algorithm.kind=sgp"]
    (trial,) = list_references(read_study("sweep", [*changes, "study.ranks=8"]))
    return trial


def fake_runs(reference, count_epochs):
    """Return runs that need `count_epochs(lr)`, and the list of the tried rates."""
    tried = []

    @dataclass(frozen=True)
    class FakeRuns(PilotRuns):
        def train_stored(self, trial, runs):
            tried.extend(run.lr for run in runs)
            return [make_curve(count_epochs(x.lr), trial.budget.epochs) for x in runs]

    return FakeRuns(reference), tried


@pytest.mark.parametrize(
    ("crossings", "budget"),
    [((10, 10, 12), 15.5), ((8, 10, 15), 18.0), ((8, 10, 19), 20.0)],
)
def test_a_budget_covers_the_slowest_seed_up_to_twice_the_median(crossings, budget):
    outcome = Outcome(1.0, 0.0, list(map(make_curve, crossings)))
    assert (outcome.median, outcome.budget) == pytest.approx((10, budget))


def test_a_score_is_the_mean_log_of_the_epochs_plus_half_its_deviation():
    outcome = Outcome(1.0, 0.0, [make_curve(math.exp(x)) for x in (0, 1, 2)])
    assert outcome.spread == pytest.approx(1)
    assert outcome.score == pytest.approx(1 + math.sqrt(2 / 3) / 2)
    runs = 19, 21, 40, DIVERGES
    scores = [Outcome(1.0, 0.0, [make_curve(needed)]).score for needed in runs]
    assert scores[0] < scores[1] < scores[2] < scores[3]


@pytest.mark.parametrize(
    ("best", "cliff", "chosen"), [(0, 9, 0), (5, 9, 5), (-4, 9, -4), (1, 1, 0)]
)
def test_a_rate_keeps_one_step_from_divergence(best, cliff, chosen):
    def score(rates):
        powers = [round(math.log(lr, 1.4)) for lr in rates]
        return [100 if power > cliff else abs(power - best) for power in powers]

    assert baseline.search_rate(score, 1.0) == pytest.approx(1.4**chosen, rel=0.005)


@pytest.mark.parametrize(("cost", "lr"), [(1.029, 1 / 1.7), (1.032, 1.0)])
def test_the_lower_rate_is_chosen_if_it_needs_at_most_3_percent_more(
    reference, cost, lr
):
    runs, tried = fake_runs(reference, lambda lr: 10 * (cost if lr < 1 else lr))
    found = workload_search.run_search(runs, make_search(), reference, grows=False)
    assert sorted(tried) == pytest.approx([1 / 1.7, 1, 1.7], rel=0.005)
    assert found.lr == pytest.approx(lr, rel=0.005)
    assert found.epochs == pytest.approx(10 * cost if lr < 1 else 10)


@pytest.mark.parametrize(
    ("kind", "needed", "grows", "budget"),
    [
        ("allreduce", 10, True, 20),
        ("allreduce", 18, True, 1.55 * 18),
        ("allreduce", 21, True, 40),
        ("allreduce", 81, True, 160),
        ("allreduce", 21, False, 20),
        ("sgp", 21, False, 40),
    ],
)
def test_a_miss_doubles_the_budget(reference, kind, needed, grows, budget):
    runs, _ = fake_runs(reference, lambda lr: needed * max(lr, 1 / lr))
    found = workload_search.run_search(runs, make_search(kind), reference, grows=grows)
    assert (found.lr, found.budget) == pytest.approx((1.0, budget))
    assert found.has_reached_target == (grows or needed < 20)


@pytest.mark.parametrize(
    ("count_epochs", "rates", "lr"),
    [
        (lambda lr: 10, [1], 1),
        (lambda lr: DIVERGES if lr > 0.3 else 10, [1, 0.5, 0.25], 0.25),
        (lambda lr: DIVERGES, [1, 0.5, 0.25, 0.125], 0.125),
        (lambda lr: 30 / lr, [1, 0.5], 1),
    ],
    ids=["reaches", "too high", "always diverges", "too low"],
)
def test_a_checked_rate_is_halved_while_that_helps(reference, count_epochs, rates, lr):
    runs, tried = fake_runs(reference, count_epochs)
    assert workload_search.check_search(runs, make_search("sgp"), reference).lr == lr
    assert tried == rates


@pytest.mark.parametrize(
    ("highest", "count_epochs", "lr", "budget"),
    [
        (1.21, lambda lr, _: 10 / lr, 1.21, 20),
        (1.19, lambda lr, _: 10 / lr, 1.0, 20),
        (9.0, lambda lr, _: 9.5 if lr > 1 else 10, 1.4, 20),  # ln 0.95 is -0.051
        (9.0, lambda lr, _: 9.52 if lr > 1 else 10, 1.0, 20),
        (1.0, lambda lr, seed: DIVERGES if lr > 0.6 and seed == 15 else 10, 0.5, 20),
        (1.0, lambda lr, seed: 30 if lr == 1 and seed < 1 else 9, 1.0, 20),
        (1.0, lambda lr, seed: 30 if lr == 1 and seed < 2 else 9, 0.5, 20),
        (1.0, lambda *_: 30, 1.0, 40),
    ],
)
def test_a_check_raises_a_faster_rate_and_halves_one_that_fails(
    reference, highest, count_epochs, lr, budget, monkeypatch
):
    runs = PilotRuns(reference)
    (first_seed,) = runs.list_seeds(1, 1)

    def train(_, settings, **__):
        return [make_curve(count_epochs(x.lr, x.seed - first_seed)) for x in settings]

    monkeypatch.setattr(other_searches, "train", train)
    found = other_searches.SearchTask(
        runs, make_search("sgp"), reference, highest
    ).run()
    assert (found.lr, found.budget) == pytest.approx((lr, budget))


@pytest.mark.parametrize(
    ("factor", "rates"),
    [(0.5, [1, 0.5, 0.5, 0.5]), (1.4, [1, 1.2, 1.4, 1]), (3, [1, 1.2, 2, 1])],
)
def test_a_check_lowers_all_sizes_but_raises_only_up_to_its_own(factor, rates):
    """No rate is raised above all-reduce's, and two ranks need no check."""
    rivals = [make_search("sgp", ranks) for ranks in (1, 2, 4, 8, 16)]
    baselines = [make_search(ranks=4, lr=1.2), make_search(ranks=8, lr=2.0)]
    results = {rivals[3]: make_search("sgp", lr=factor, budget=30)}
    checked = other_searches.apply_checks(rivals + baselines, results)[1:5]
    assert [search.lr for search in checked] == pytest.approx(rates)
    assert [search.budget for search in checked] == pytest.approx([20, 30, 30, 30])


@pytest.mark.parametrize(("batches", "nearest"), [(7, 4), (9, 16)])
def test_the_nearest_global_batch_is_that_of_the_smallest_ratio(batches, nearest):
    searches = make_search(ranks=4), make_search(ranks=2, accumulation=8)
    found = derived_searches.find_nearest(searches, batches)
    assert found.ranks * found.accumulation == nearest


def test_matched_rates_are_equal_after_their_momentum():
    rival, baselines = make_search(momentum=0.5), [make_search(lr=0.1, momentum=0.9)]
    assert derived_searches.match_baseline(rival, baselines) == pytest.approx(0.5)


class ShippedSearches:
    """A protocol in which all-reduce has the rate 0.4 on 8 ranks."""

    def read_searches(self):
        return [make_search("sgp"), make_search(lr=0.4, momentum=0.9)]


@pytest.mark.parametrize(("budget", "expected"), [(60, 150), (25, 125)])
def test_a_derived_search_keeps_its_shipped_ratios_to_all_reduce(budget, expected):
    shipped = make_search("sgp", lr=0.1, momentum=0.5, epochs=15, budget=budget)
    own = make_search(lr=0.02, momentum=0.9, epochs=40, budget=100)
    found = derived_searches.derive(shipped, [own], OptimizerSpec(), ShippedSearches())
    assert (found.kind, found.momentum) == ("sgp", 0.5)
    assert (found.lr, found.epochs, found.budget) == pytest.approx(
        (0.005, 60, expected)
    )


@pytest.mark.parametrize(("ranks", "lr"), [(2, 0.01), (8, 0.02)])
def test_adam_scales_down_with_the_root_of_the_batch(ranks, lr):
    shipped = make_search("sgp", ranks, lr=0.1, momentum=0.5)
    adam, own = OptimizerSpec(kind="adamw"), make_search(lr=0.02)
    found = derived_searches.derive(shipped, [own], adam, ShippedSearches())
    assert (found.lr, found.momentum) == pytest.approx((lr, 0))


@pytest.mark.parametrize("batches", [1, 3, 8, 512])
def test_a_run_of_all_reduce_has_the_requested_global_batch(reference, batches):
    trial = PilotRuns(reference).build_baseline(batches, epochs=3.0)
    assert trial.ranks * trial.step_batch == batches * reference.problem.batch
    assert trial.budget.epochs == 3

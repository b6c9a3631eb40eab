"""The pilot's rates and budgets, for runs whose epochs to the target are known."""

import math
from dataclasses import dataclass
from types import SimpleNamespace

import numpy as np
import pytest
from msgspec import structs

from dsgd_bench.config import read_study
from dsgd_bench.config.cells.protocols import Search
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import (
    AlgorithmSpec,
    BudgetSpec,
    MeasureSpec,
    OptimizerSpec,
    ScheduleSpec,
    Study,
)
from dsgd_bench.study.pilot import (
    baseline,
    calibration,
    derived_searches,
    other_searches,
    rate_search,
    record,
    rules,
    workload_search,
    workload_table,
)
from dsgd_bench.study.pilot.runs import PilotRuns, list_references
from dsgd_bench.study.pilot.setup import PilotSetup
from dsgd_bench.study.stacked.curves import Curve
from dsgd_bench.study.stacked.grid_search import Outcome

STUDY = "problem.hidden=[4]", "slowdown.kind=none", "algorithm.kind=sgp"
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
    (trial,) = list_references(read_study("sweep", [*STUDY, "study.ranks=8"]))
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
        (1.0, lambda *_: 18, 1.0, 1.55 * 18),
        (1.0, lambda lr, _: DIVERGES if lr > 0.2 else 10, 0.125, 20),
    ],
)
def test_a_check_raises_a_faster_rate_and_halves_one_that_fails(
    reference, highest, count_epochs, lr, budget, monkeypatch
):
    runs = PilotRuns(reference)
    (first_seed,) = runs.list_seeds(1, 1)

    def train(_, settings, **__):
        needed = [count_epochs(x.lr / 4, x.seed - first_seed) for x in settings]
        return list(map(make_curve, needed))

    monkeypatch.setattr(other_searches, "train", train)
    search = make_search("sgp", lr=4.0)  # the cases give multiples of this rate
    found = other_searches.SearchTask(runs, search, reference, 4 * highest).run()
    assert (found.lr / 4, found.budget) == pytest.approx((lr, budget))


@pytest.mark.parametrize(
    ("factor", "rates"),
    [(0.5, [1, 0.5, 0.5, 0.5]), (1.4, [1, 1.2, 1.4, 1]), (3, [1, 1.2, 2, 1])],
)
def test_a_check_lowers_all_sizes_but_raises_only_up_to_its_own(factor, rates):
    """No rate is raised above all-reduce's, and two ranks need no check."""
    rivals = [make_search("sgp", ranks, lr=4.0) for ranks in (1, 2, 4, 8, 16)]
    baselines = [make_search(ranks=4, lr=4.8), make_search(ranks=8, lr=8.0)]
    results = {rivals[3]: make_search("sgp", lr=4 * factor, budget=30)}
    checked = other_searches.apply_checks(rivals + baselines, results)[1:5]
    assert [search.lr / 4 for search in checked] == pytest.approx(rates)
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
    """A protocol in which all-reduce has the rate 0.4 on 8 ranks, and SGP 0.1."""

    def __init__(self):
        self.settings = {}

    def read_searches(self):
        return [
            make_search("sgp", 1, lr=0.05, epochs=5, budget=10),
            make_search("sgp", 8, lr=0.1, epochs=15, budget=30),
            make_search(lr=0.4, momentum=0.9),
        ]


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


@pytest.mark.parametrize(("kind", "momentum"), [("sgd", 0.9), ("adamw", 0.0)])
def test_only_sgd_takes_the_shipped_momentum(kind, momentum):
    optimizer = OptimizerSpec(kind=kind)
    assert derived_searches.find_momentum(8, optimizer, ShippedSearches()) == momentum


@pytest.fixture
def derive_table(reference, tmp_path):
    """Return a function that gives SGP's table and the tasks of a workload's pilot.

    All-reduce needs a tenth of its shipped rate and twice the epochs. A run of SGP then
    finds half the derived rate, and three times the budget.
    """

    def derive(*changes):
        tasks = []

        def settle(task):
            search = task.search
            tasks.append(
                (search.kind, search.ranks, search.accumulation, task.is_search)
            )
            if search.kind == "allreduce":
                return search
            return structs.replace(search, lr=search.lr / 2, budget=3 * search.budget)

        study = read_study("sweep", [*STUDY, *changes])
        runs = PilotRuns(reference, protocol=ShippedSearches(), tables=study.tables)
        first = make_search(ranks=1, accumulation=8, lr=0.04, epochs=20, budget=40)
        table = {}
        for x in workload_table.derive_searches(study, runs, first, tmp_path, settle):
            if x.kind == "sgp":
                table[x.ranks, x.accumulation] = x.lr, x.epochs, x.budget
        return table, tasks

    return derive


def test_a_check_corrects_the_sizes_from_three_ranks_to_its_own(derive_table):
    table, tasks = derive_table("study.ranks=4,8")
    assert tasks == [("sgp", 8, 1, False)]
    assert table[2, 1] == pytest.approx((0.005, 20, 40))  # twice the batch of one rank
    assert table[4, 1] == pytest.approx((0.005 / 2, 3 * 30, 3 * 60))
    assert table[8, 1] == pytest.approx((0.01 / 2, 3 * 30, 3 * 60))
    assert table[16, 1] == pytest.approx((0.01, 60, 120))
    assert table[8, 4] == pytest.approx((0.01, 120, 240))


def test_the_sizes_below_a_search_get_a_geometric_part_of_it(derive_table):
    table, tasks = derive_table("study.ranks=32")
    baselines = [("allreduce", 1, 16, True), ("allreduce", 1, 32, True)]
    assert tasks == [*baselines, ("sgp", 32, 1, True)]
    assert table[8, 1] == pytest.approx((0.01, 30, 60))
    assert table[16, 1][0] == pytest.approx(0.01 / math.sqrt(2))
    assert table[32, 1][0] == pytest.approx(0.01 / 2)


@pytest.mark.parametrize(
    ("changes", "batches", "rival"),
    [
        (["study.ranks=2"], [], []),
        (["study.ranks=11"], [], [("sgp", 11, 1, True)]),  # below √2 times 8
        (["study.ranks=4", "compute.accumulation=3"], [16], [("sgp", 4, 3, False)]),
    ],
)
def test_all_reduce_is_searched_until_a_batch_is_near_the_largest(
    derive_table, changes, batches, rival
):
    _, tasks = derive_table(*changes)
    assert tasks == [("allreduce", 1, count, True) for count in batches] + rival


def test_a_losing_run_ends_a_tenth_after_the_best_one(reference):
    """The first rate needs 10 epochs, and two steps have 32 of the 1,536 samples."""
    runs, _ = fake_runs(reference, lambda lr: 10 * max(lr, 1 / lr))
    found = workload_search.run_search(runs, make_search(), reference, grows=False)
    epochs = found.gradients * reference.problem.batch / 1536
    assert epochs == pytest.approx(20 + 2 * (11 + 32 / 1536), abs=0.05)


def train_with(final_loss, alone=lambda lr: 0.0):
    """Return the runs of `rules`, given the final loss for a rate, length and seed."""

    def train(lr, length, seed, *, is_alone=False):
        final = alone(lr) if is_alone else final_loss(lr, length, seed)
        return rules.LossCurve(np.array([0.0, 1.0]), np.array([10.0, final]))

    return train


def choose_shared_rate(train):
    return rules.choose(train, None, has_target=True, has_budget=True).lr


@pytest.mark.parametrize("best", [1 / 8, 1 / 4, 1 / 2])
def test_a_shared_rate_is_half_the_best_one_of_the_worst_seed(best):
    def final_loss(lr, length, seed):
        if seed == 2:
            return 2 - length + abs(math.log2(lr / best)) / 2
        return abs(math.log2(4 * lr)) / 10

    assert choose_shared_rate(train_with(final_loss)) == best / 2


@pytest.mark.parametrize(("loss", "lr"), [(1.99, 1 / 8), (2.01, 1 / 16)])
def test_a_full_run_must_beat_a_short_one_at_twice_its_rate(loss, lr):
    def final_loss(lr, length, _seed):
        return loss if length == 1 else 2 + abs(math.log2(4 * lr)) / 2

    assert choose_shared_rate(train_with(final_loss)) == lr


@pytest.mark.parametrize(
    ("losses", "lr"),
    [
        ({1 / 8: 5.99, 1 / 16: 1.0}, 1 / 8),  # half of all-reduce's fall from 10 to 2
        ({1 / 8: 6.01, 1 / 16: 1.0}, 1 / 16),
        ({1 / 8: 6.01, 1 / 16: 7.0}, 1 / 8),  # a lower rate would not help
    ],
)
def test_a_shared_rate_must_suit_a_single_worker(losses, lr):
    def final_loss(lr, length, _seed):
        return 1.0 if length == 1 else 2 + abs(math.log2(4 * lr)) / 2

    assert choose_shared_rate(train_with(final_loss, losses.get)) == lr


def test_a_written_rate_must_learn_on_every_seed():
    train = train_with(lambda lr, _, seed: 11.0 if lr == 3 and seed == 2 else 1.0)
    with pytest.raises(rules.NoAnswerError):
        rules.choose(train, 3.0, has_target=False, has_budget=True)


@pytest.mark.parametrize(
    ("budget", "schedule", "limit", "epochs", "length"),
    [
        ({}, {"kind": "cosine"}, 5.0, 5.0, 20.0),
        ({}, {"kind": "cosine", "length": 30.0}, 5.0, 5.0, 30.0),
        ({}, {"kind": "cosine"}, 21.0, 20.0, 0.0),
        ({}, {"kind": "StepLR"}, 5.0, 20.0, 0.0),
        ({"steps": 99}, {"kind": "cosine"}, 5.0, 20.0, 0.0),
    ],
)
def test_a_shortened_run_keeps_the_schedule_of_its_20_epochs(
    reference, budget, schedule, limit, epochs, length
):
    optimizer = OptimizerSpec(schedule=ScheduleSpec(**schedule))
    trial = structs.replace(
        reference, budget=BudgetSpec(epochs=20.0, **budget), optimizer=optimizer
    )
    short = rate_search.cut_short(trial, limit)
    assert short.budget.epochs == epochs
    assert (short.optimizer.schedule.length or 0.0) == length


@pytest.mark.parametrize(("kind", "workers"), [("sgp", 8), ("odsgd", 7)])
def test_a_stored_curve_counts_the_samples_of_all_workers(
    reference, kind, workers, monkeypatch
):
    """The loss meets 1 after 15 steps, and a step has two batches of 2 samples."""
    trace = {
        "copy_steps": np.tile([0, 10, 20], (8, 1)),
        "loss_of_mean": np.array([2.0, 1.5, 0.5]),
        "accuracy_of_mean": np.zeros(3),
        "loss_error": np.array([0.3, 0.2, 0.1]),
    }
    monkeypatch.setattr(rate_search, "open_trace", lambda _: trace)
    trial = structs.replace(
        reference,
        ranks=8,
        algorithm=AlgorithmSpec(kind),
        compute=structs.replace(reference.compute, accumulation=2),
        measure=MeasureSpec(target_loss=1.0),
    )
    curve = rate_search.read_curve(trial, None, 100)
    assert (curve.crossing, curve.error) == pytest.approx((15 * 4 * workers / 100, 0.1))


def test_a_shared_rate_can_be_below_the_coarse_ones():
    def final_loss(lr, length, _seed):
        return 1.0 if length == 1 else 2 + abs(math.log2(lr) + 20) / 10

    assert choose_shared_rate(train_with(final_loss)) == 2.0**-21


def test_an_added_algorithm_starts_below_all_reduce_with_a_larger_budget(reference):
    trial = structs.replace(reference, algorithm=AlgorithmSpec("dpsgd"))
    search = other_searches._guess_added_search(trial, [make_search(lr=2.0)])
    assert (search.kind, search.lr, search.budget) == ("dpsgd", 0.7 * 2, 1.5 * 20)


@pytest.mark.parametrize(("needed", "budgets"), [(10, [30]), (40, [30, 80])])
def test_an_added_algorithm_that_misses_gets_four_times_all_reduces_budget(
    reference, needed, budgets, monkeypatch
):
    tried = set()

    def train(trial, settings, **_):
        tried.add(trial.budget.epochs)
        return [make_curve(needed, trial.budget.epochs) for _ in settings]

    monkeypatch.setattr(other_searches, "train", train)
    monkeypatch.setattr(other_searches, "check_mixing", lambda *_: False)
    search = make_search("dpsgd", budget=1.5 * 20, protocol="added")
    other_searches.SearchTask(PilotRuns(reference), search, reference).run()
    assert sorted(tried) == budgets


def test_a_record_keeps_the_first_search_of_each_global_batch(tmp_path):
    path = tmp_path / "search.json"
    for ranks, lr in (8, 1.0), (16, 2.0), (8, 3.0):
        search = make_search(ranks=ranks, lr=lr)
        task = SimpleNamespace(search=search, path=path, run=lambda found=search: found)
        calibration._settle(task, PilotSetup(tmp_path))
    assert [(x.ranks, x.lr) for x in record.read(path).searches] == [(8, 1), (16, 2)]


@pytest.mark.parametrize(("accumulation", "batch"), [(4, 8), (96, 192), (97, 2)])
def test_a_simulated_search_has_its_batch_and_its_transfer_ratio(
    reference, accumulation, batch
):
    """Batches of 2 are merged while 8 of them fit the 1,536 samples."""
    search = make_search("sgp", accumulation=accumulation, transfer_ratio=3.0)
    trial = PilotRuns(reference).build_from_search(search, AlgorithmSpec("sgp"))
    assert (trial.problem.batch, trial.step_batch) == (batch, 2 * accumulation)
    gradient = trial.compute.seconds * 2 / batch
    transfer = 8 * trial.network.wire_bytes / trial.network.inter_node.bandwidth
    assert (gradient, transfer) == pytest.approx((0.004, 3 * 0.004))


def test_a_workloads_added_algorithm_starts_like_that_of_a_table():
    search = workload_table._start_added_search(make_search(lr=2.0), "settings")
    assert (search.lr, search.budget) == (0.7 * 2, 1.5 * 20)


@pytest.mark.parametrize(("max_ranks", "ranks"), [(0, 8), (4, 4), (16, 8)])
def test_a_pilot_on_mpi_has_the_largest_size_that_runs(
    reference, max_ranks, ranks, tmp_path
):
    trials = structs.replace(reference, ranks=2), structs.replace(reference, ranks=8)
    study = Study("toy", tmp_path, trials, tables={"tune": {"backend": "mpi"}})
    setup = PilotSetup(tmp_path, Machine(), max_ranks=max_ranks)
    assert setup.open_store(study).ranks == ranks

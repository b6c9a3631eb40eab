"""The contenders' searches, on runs whose epochs to the target are given."""

import math
from types import SimpleNamespace

import pytest
from msgspec import structs

import dsgd_bench as db
from dsgd_bench.config.cells import open_forms
from dsgd_bench.spec.contenders import Prediction, RateSearch
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.ranges import MAX_SEED
from dsgd_bench.spec.trial import BudgetSpec
from dsgd_bench.study import contender_searches, search_runs
from dsgd_bench.study.contender_searches import ContenderSearches
from dsgd_bench.study.stacked.curves import Curve
from dsgd_bench.trace.trials import SEARCHES, TrialLocator

BUDGET = 10.0


@pytest.fixture(scope="module")
def planned():
    changes = {
        "forms.contenders": True,
        "study.ranks": 4,
        "axes.algorithms": ["sgp"],
        "axes.slowdowns": ["none", "delays"],
    }
    return [x for x in db.read_study("sweep", changes).trials if x.contends]


@pytest.fixture
def contender(planned):
    """Return a builder of a workload's contenders, with a rate of 1 from the pilot."""

    def build(kind="sgp", slowdown="none", count=1, seeds=3, problem="torch"):
        (form,) = (
            x
            for x in map(open_forms.take_place, planned)
            if (x.algorithm.kind, x.slowdown.kind) == (kind, slowdown)
            and x.compute.accumulation == count
        )
        prediction = Prediction(2.0 if slowdown == "none" else 1.0)
        return structs.replace(
            form,
            problem=structs.replace(form.problem, kind=problem),
            optimizer=structs.replace(form.optimizer, lr=1.0),
            budget=BudgetSpec(epochs=BUDGET),
            choice=structs.replace(
                form.choice, search_seeds=seeds, prediction=prediction
            ),
        )

    return build


@pytest.fixture
def search(tmp_path, monkeypatch):
    """Return a function that gives the searched trials and the runs that it needed.

    `needs` gives a run's epochs to the target, or None if the run fails.
    """
    trace = SimpleNamespace(epoch_samples=1)
    monkeypatch.setattr(contender_searches, "open_trace", lambda _: trace)
    places = TrialLocator(tmp_path / SEARCHES)

    def run(contenders, needs):
        def read_curve(trial, *_):
            curve, needed = Curve(), needs(trial)
            for epochs in 0.0, trial.budget.epochs:
                curve.add(epochs, 1 / (1 + epochs), 1 - epochs / needed)
            return curve

        monkeypatch.setattr(contender_searches.rate_search, "read_curve", read_curve)
        searches, runs = ContenderSearches(tmp_path, is_in_job=False), []
        while True:
            searched, failed = searches.apply(contenders), []
            if not searches.due:
                return searched, runs
            assert any(trial.is_open for trial in searched)
            for trial in searches.due.values():
                runs.append(trial)
                if needs(trial) is None:
                    failed.append((trial, "out of memory"))
                    continue
                places.of(trial).path.mkdir(parents=True)
                places.of(trial).ready.touch()
            searches.record_round(failed)

    return run


def best_at(rate):
    return lambda run: 4 + abs(math.log(run.optimizer.lr / rate))


@pytest.mark.parametrize("seeds", [1, 3])
@pytest.mark.parametrize(
    ("best", "rates"),
    [
        (1.0, (0.588, 1.0, 1.7)),
        (2.89, (0.588, 1.0, 1.7, 2.89, 4.91)),
        (0.588, (0.346, 0.588, 1.0, 1.7)),
    ],
)
def test_a_search_goes_on_at_an_edge(best, rates, seeds, contender, search):
    (trial,), runs = search([contender(seeds=seeds)], best_at(best))
    assert (trial.optimizer.lr, trial.choice.search.rates) == (best, rates)
    assert trial.choice.search.epochs == pytest.approx((4.0,) * seeds)
    assert len(runs) == seeds * len(rates)
    # Neither a study nor the pilot has these seeds.
    assert all(search_runs.FIRST_SEARCH_SEED + 9 < x.seed <= MAX_SEED for x in runs)


@pytest.mark.parametrize(("lower_needs", "chosen"), [(4.16, 0.588), (4.25, 1.0)])
def test_the_lower_of_two_nearly_equal_rates_wins(
    lower_needs, chosen, contender, search
):
    needs = {0.588: lower_needs, 1.0: 4.0, 1.7: 5.0}
    (trial,), _ = search([contender()], lambda run: needs[run.optimizer.lr])
    assert trial.optimizer.lr == chosen


def test_a_single_seed_ends_once_it_has_fallen_behind(contender, search):
    _, runs = search([contender(seeds=1)], best_at(1.0))
    assert [run.budget.epochs for run in runs] == [BUDGET, 4.4, 4.4]


@pytest.mark.parametrize(("needed", "budget"), [(4, 10.0), (8, 12.4), (30, 20.0)])
def test_the_budget_follows_the_search(needed, budget, contender, search):
    (trial,), _ = search([contender()], lambda run: needed * best_at(1.0)(run) / 4)
    assert (trial.optimizer.lr, trial.budget.epochs) == (1.0, budget)


def test_a_form_is_searched_once_in_its_fastest_condition(contender, search):
    contenders = [
        contender("allreduce", "heavy-tailed"),
        contender("allreduce"),
        contender("allreduce", "heavy-tailed", count=2),
    ]
    searched, runs = search(contenders, best_at(1.7))
    assert [trial.optimizer.lr for trial in searched] == [1.7] * 3
    found = {(run.slowdown.kind, run.compute.accumulation) for run in runs}
    assert found == {("none", 1), ("heavy-tailed", 2)}


def test_a_later_command_repeats_no_run(contender, search, tmp_path):
    slowed = [contender(slowdown="heavy-tailed")]
    (trial,), _ = search(slowed, best_at(1.7))
    assert search(slowed, best_at(1.7)) == ([trial], [])
    folder = TrialLocator(tmp_path).of(trial)
    folder.path.mkdir()
    Job("sweep", trial, Machine()).write(folder.job)
    (undisturbed,), runs = search([contender()], best_at(1.0))
    assert (undisturbed.optimizer.lr, runs) == (1.7, [])

    optimizer = structs.replace(trial.optimizer, lr=2.0)  # from another pilot
    other = structs.replace(contender(), optimizer=optimizer)
    assert search([other], best_at(2.0))[0][0].optimizer.lr == 2.0


def test_a_failed_search_keeps_the_rate_of_the_pilot(contender, search):
    (trial,), _ = search([contender()], lambda _: None)
    assert (trial.optimizer.lr, trial.choice.search.epochs) == (1.0, ())
    assert trial.choice.search.failure.endswith("failed: out of memory")


def test_the_digits_and_tables_are_not_searched(contender, search):
    contenders = [contender(problem="mlp")]
    assert search(contenders, best_at(1.7)) == (contenders, [])


def test_the_first_three_rates_of_several_seeds_run_in_one_round(contender, tmp_path):
    searches = ContenderSearches(tmp_path, is_in_job=False)
    searches.apply([contender()])
    rates = sorted(run.optimizer.lr for run in searches.due.values())
    assert rates == [0.588] * 3 + [1.0] * 3 + [1.7] * 3


def with_search(trial, search):
    return structs.replace(trial, choice=structs.replace(trial.choice, search=search))


def test_a_searched_trial_keeps_its_rate_and_shares_its_search(contender, search):
    first = with_search(contender(), RateSearch((1.7,), 1.7, (4.0,), BUDGET))
    searched, runs = search([first, contender(slowdown="heavy-tailed")], best_at(1.0))
    assert ([trial.optimizer.lr for trial in searched], runs) == ([1.0, 1.7], [])


@pytest.mark.parametrize(
    ("kind", "pilot_lr", "is_reused"),
    [
        ("sgp", 0.76, False),
        ("sgp", 0.77, True),
        ("sgp", 1.3, True),
        ("sgp", 1.31, False),
        ("allreduce", 1.0, False),
    ],
)
def test_a_stored_search_holds_for_its_form_within_half_a_step_of_the_rate(
    kind, pilot_lr, is_reused, contender, tmp_path, monkeypatch
):
    """Half a step is a factor of 1.304, the root of 1.7."""

    def with_rate(trial, lr):
        return structs.replace(trial, optimizer=structs.replace(trial.optimizer, lr=lr))

    found = RateSearch((1.7,), 1.7, (4.0,), BUDGET)
    stored = with_search(with_rate(contender(), 1.7), found)
    monkeypatch.setattr(contender_searches.trials, "read_trials", lambda _: [stored])
    searches = ContenderSearches(tmp_path, is_in_job=False)
    searches.apply([with_rate(contender(kind, seeds=1), pilot_lr)])
    assert bool(searches.due) != is_reused


def test_a_miss_on_one_seed_counts_as_at_most_twice_the_budget():
    reached, diverged = Curve(), Curve()
    for curve, epochs, loss in (reached, 5.0, 1.0), (diverged, BUDGET, math.inf):
        curve.add(0.0, 2.0, 1.0)
        curve.add(epochs, loss, loss - 1)
    score = contender_searches._score([reached, diverged])
    assert math.exp(score) == pytest.approx(math.sqrt(5 * 20))


def test_a_written_budget_is_kept(contender, search):
    trial = contender(seeds=1)
    trial = structs.replace(trial, origins=trial.origins | {"budget": "written"})
    (searched,), _ = search([trial], lambda run: 2 * best_at(1.0)(run))
    assert searched.budget.epochs == BUDGET


@pytest.mark.parametrize(
    ("seeds", "epochs"), [(3, [BUDGET] * 9), (1, [BUDGET, 5.5, 5.5, 5.5])]
)
def test_a_search_is_planned_in_its_cheapest_condition(seeds, epochs, contender):
    """The pilot expects 5 epochs, and a losing run ends a tenth later."""
    costs = {}
    for slowdown, cost in ("none", 3.0), ("heavy-tailed", 2.0):
        trial = contender(slowdown=slowdown, seeds=seeds)
        options = [structs.replace(x, samples=5.0) for x in trial.choice.options]
        choice = structs.replace(trial.choice, options=tuple(options))
        costs[slowdown] = structs.replace(trial, choice=choice), cost
    runs = contender_searches.list_typical_runs(costs)
    assert [run.budget.epochs for run in runs] == epochs
    assert {run.slowdown.kind for run in runs} == {"heavy-tailed"}


def test_a_job_repeats_a_crashed_run_only_once(contender, tmp_path):
    rates = []
    for _ in range(3):
        searches = ContenderSearches(tmp_path, is_in_job=True)
        searches.apply([contender(seeds=1)])
        (run,) = searches.due.values()
        rates.append(run.optimizer.lr)
        folder = TrialLocator(tmp_path / SEARCHES).of(run)
        folder.path.mkdir(parents=True, exist_ok=True)
        folder.fail("out of memory")
    assert rates == [1.0, 1.0, 0.588]

"""The composition of the stages: which conditions race, and what their answer has."""

from collections import Counter
from dataclasses import replace

import pytest
from msgspec import structs

from dsgd_bench.config import read_study
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.study.experiments import read_experiment
from dsgd_bench.sweep import pilot, plan
from dsgd_bench.sweep.stages import Purpose
from tests.support.runs.invented_runs import (
    SWEEP,
    TRAINING,
    Model,
    list_leaders,
    name_row,
    read_sweep,
)

DIGITS = {key: value for key, value in SWEEP.items() if key != "problem.hidden"}
SIZES = {"study.ranks": [2, 8]}
ADDED = {"axes.algorithms": ["dpsgd"]}


def list_ids(trials):
    return sorted(map(trial_id, trials))


def make_digits_model(**fields):
    """Return a model that reaches the digits' target within their shipped budgets."""
    model = Model(**fields)
    model.count_halving_samples = lambda x: 200 * model.costs.get(name_row(x), 1)
    model.find_best_rate = lambda _: 10.0
    return model


def test_the_digits_train_their_table_and_nothing_else():
    experiment, model = read_sweep(base=DIGITS), Model()
    assert plan.has_one_batch(experiment)
    assert model.drive(plan.sweep(experiment)) == list(
        read_study("sweep", DIGITS).trials
    )
    assert len(model.batches) == 1


@pytest.mark.parametrize(
    ("changes", "rows"),
    [
        ({"forms.contenders": False}, ["allreduce", "independent", "sgp"]),
        ({"algorithm.kind": "sgp"}, ["sgp"]),
        (
            {"algorithm.kind": ["allreduce", "independent"]},
            ["allreduce", "independent"],
        ),
    ],
)
def test_every_row_trains_once_without_contenders_or_a_second_side(changes, rows):
    model = Model()
    answer = model.answer(changes)
    assert not model.list_trials(Purpose.RACE)
    assert sorted(map(name_row, answer.trials)) == rows
    for trial in answer.trials:
        assert (trial.measure.target_loss, trial.origins["rate"]) == (1.0, "pilot")
        assert 2 * TRAINING < trial.budget.samples <= 6 * TRAINING


def test_options_for_further_seeds_change_nothing_in_a_race():
    expected = list_ids(Model().answer().trials)
    answer = Model().answer({"forms.contenders": True}, confirms=True, max_repeats=30)
    assert list_ids(answer.trials) == expected


def test_smaller_sizes_of_a_table_run_once_with_the_factors_of_the_race():
    first = Model().answer(SIZES | {"forms.contenders": False}).trials
    first_rates = {(x.ranks, name_row(x)): x.optimizer.lr for x in first}
    model = Model(rates={"sgp": first_rates[8, "sgp"] / 2})
    answer = model.answer(SIZES)
    assert {trial.ranks for trial in model.list_trials(Purpose.RACE)} == {8}
    small = [trial for trial in answer.trials if trial.ranks == 2]
    assert sorted(map(name_row, small)) == ["allreduce", "independent", "sgp"]
    factors = {name_row(x): x.optimizer.lr / first_rates[2, name_row(x)] for x in small}
    assert (factors["allreduce"], factors["sgp"]) == pytest.approx((1, 0.5), rel=0.01)


def test_every_size_and_slowdown_of_a_workload_has_its_race():
    experiment = read_sweep(SIZES | {"axes.slowdowns": ["none", "2x"]})
    model = Model()
    model.drive(plan.sweep(replace(experiment, races_all_sizes=True)))
    leaders = list_leaders(model.batches[-1], "sgp")
    cells = Counter((trial.ranks, trial.cell.condition) for trial in leaders)
    assert list(cells.values()) == [4] * 4
    sizes = [trial.ranks for trial in model.list_trials(Purpose.RACE)]
    assert sizes == sorted(sizes, reverse=True)


@pytest.mark.parametrize("size", [2, 8])
def test_the_job_of_one_size_has_the_trials_of_the_whole_plan(size):
    experiment, model = read_sweep(SIZES), Model(rates={"sgp": 0.02})
    whole = model.drive(plan.sweep(experiment))
    part = model.drive(plan.sweep(replace(experiment, only_size=size)))
    assert list_ids(part) == list_ids(x for x in whole if x.ranks == size)


def test_swept_optimizers_compete_in_one_race():
    def alter(_, trial, run):
        is_sgd = trial.optimizer.kind == "sgd"
        return run._replace(seconds=1.1 * run.seconds) if is_sgd else run

    answer = Model(alter=alter).answer({"optimizer.kind": ["sgd", "adamw"]})
    leaders = [trial for trial in answer.trials if trial.cell.role == "leader"]
    assert len(leaders) == 8
    assert {x.optimizer.kind for x in list_leaders(answer, "allreduce")} == {"adamw"}
    assert {trial.optimizer.kind for trial in answer.trials} == {"sgd", "adamw"}


def test_each_swept_problem_has_the_trials_that_it_has_alone():
    alone = [
        x for size in (4, 8) for x in Model().answer({"problem.batch": size}).trials
    ]
    assert list_ids(Model().answer({"problem.batch": [4, 8]}).trials) == list_ids(alone)


def test_the_digits_keep_their_table_beside_a_raced_problem():
    answer = Model().answer({"problem.hidden": [[32], [8]]})
    expected = [*read_study("sweep", DIGITS).trials, *Model().answer().trials]
    assert list_ids(answer.trials) == list_ids(expected)


def test_a_confirmation_repeats_the_leaders_of_the_largest_size_at_their_rates():
    changes = SIZES | {"axes.algorithms": ["sgp", "adpsgd"]}
    model = make_digits_model(costs={"sgp": 1.5})
    answer = model.answer(changes, DIGITS, confirms=True)
    table = model.batches[0].trials
    assert set(list_ids(table)) < set(list_ids(answer.trials))
    first_seeds = []
    for trial in model.list_trials(Purpose.RACE):
        first_seeds.append(structs.replace(trial, seed=0, repeat=0))
    assert set(list_ids(first_seeds)) < set(list_ids(table))
    counts = Counter((trial.ranks, name_row(trial)) for trial in first_seeds)
    assert counts == {(8, "allreduce"): 3, (8, "adpsgd"): 3}
    assert len(list_leaders(answer, "adpsgd")) == 4


@pytest.mark.parametrize(
    ("changes", "cost"), [({"algorithm.kind": ["sgp", "adpsgd"]}, 1), ({}, 1000)]
)
def test_a_confirmation_needs_two_sides_and_a_crossing(changes, cost):
    costs = dict.fromkeys(["allreduce", "sgp", "independent"], cost)
    model = make_digits_model(costs=costs)
    answer = model.answer(changes, DIGITS, confirms=True)
    assert list_ids(answer.trials) == list_ids(model.batches[0].trials)


def test_a_benchmark_has_no_confirmation():
    with pytest.raises(ConfigError, match="--confirm does not apply to a benchmark"):
        read_experiment(read_study("standard"), confirms=True)


def test_an_added_algorithm_is_tuned_once_on_other_seeds():
    model = Model(rates={"dpsgd": 0.02}, costs={"dpsgd": 0.4})
    answer = model.answer(ADDED | SIZES, DIGITS)
    raced = model.list_trials(Purpose.RACE)
    assert {(name_row(trial), trial.ranks) for trial in raced} == {("dpsgd", 8)}
    assert {trial.seed for trial in raced} == set(pilot.SEEDS[:3])
    tuned = {x.ranks: x for x in answer.trials if name_row(x) == "dpsgd"}
    assert tuned[8].optimizer.lr == pytest.approx(0.02, rel=0.19)
    assert tuned[2].optimizer.lr < tuned[8].optimizer.lr
    assert {(x.seed, x.origins["rate"]) for x in tuned.values()} == {(0, "race")}


def test_an_added_algorithm_keeps_a_written_rate():
    assert plan.has_one_batch(read_sweep(ADDED | {"optimizer.lr": 0.1}, DIGITS))


@pytest.mark.parametrize("easy", [2.0, 2.1, 2.2])
def test_the_budgets_suffice_for_the_hardest_of_several_targets(easy):
    model = Model()
    answer = model.answer({"measure.target.loss": [easy, 0.001]})
    leaders = list_leaders(answer, "allreduce")
    assert {trial.measure.target_loss for trial in leaders} == {easy, 0.001}
    assert all(model.train(trial).samples <= trial.budget.samples for trial in leaders)


def test_a_rival_with_its_own_optimizer_has_its_own_pilot():
    base = {key: value for key, value in SWEEP.items() if key != "axes.algorithms"}
    rows = [{"kind": "allreduce"}, {"kind": "sgp", "optimizer": {"kind": "adamw"}}]
    model = Model()
    leader, *_ = list_leaders(model.answer({"algorithm": rows}, base), "sgp")
    kinds = {trial.optimizer.kind for trial in model.list_trials(Purpose.PILOT)}
    assert kinds == {"sgd", "adamw"}
    assert not leader.optimizer.nesterov

"""The pilot's rate, target and schedule, from invented runs."""

import math
from dataclasses import replace

import pytest
from msgspec import structs

from dsgd_bench.errors import ConfigError
from dsgd_bench.sweep import pilot
from dsgd_bench.sweep.stages import FailedRunError, Purpose, Run
from tests.support.runs.invented_runs import (
    BATCH,
    EPOCH,
    TRAINING,
    Model,
    count_batch,
    diverge,
    read_sweep,
)

RATE, BUDGET = {"optimizer.lr": 2**-4}, {"study.budget.samples": 1200}
COSINE = {"optimizer.schedule": {"kind": "cosine"}}


def calibrate(model, changes=None):
    (calibration,) = model.drive(pilot.calibrate(read_sweep(changes)))
    return calibration


def list_budgets(model):
    return [trial.budget.samples for trial in model.list_trials(Purpose.PILOT)]


def with_curve(find_loss):
    """Return a model whose losses are a function of the trial and the samples."""

    def alter(_, trial, run):
        points = [trial.budget.samples * index / 30 for index in range(31)]
        return run._replace(curve=[(x, find_loss(trial, x)) for x in points])

    return Model(alter=alter)


@pytest.mark.parametrize("best", [2**-13, 2**-7, 2**-6, 2**-4, 2**-1, 8])
def test_the_search_finds_the_best_rate_from_either_side(best):
    """The first three rates diverge if the best one is 2**-13."""
    model = Model(rates={"allreduce": best})
    calibration = calibrate(model)
    assert calibration.reference.optimizer.lr == best
    assert calibration.has_rate_effect
    runs = [(x.optimizer.lr, x.seed) for x in model.list_trials(Purpose.PILOT)]
    assert len(set(runs)) == len(runs) <= 12


def test_the_target_is_the_loss_after_160_steps_of_the_reference():
    model = Model()
    calibration = calibrate(model)
    assert calibration.reference.measure.target_loss == 1.0
    assert calibration.samples == pytest.approx([TRAINING] * 3)
    assert calibration.training == TRAINING
    assert list_budgets(model) == [TRAINING] * 6 + [1.5 * TRAINING] * 3
    assert calibration.cost == sum(list_budgets(model))
    assert {count_batch(x) for x in model.list_trials(Purpose.PILOT)} == {BATCH}
    assert model.notes == [
        "The target is a loss of 1.0; measure.target.loss replaces it."
    ]


def test_more_target_steps_give_a_lower_target():
    calibration = calibrate(Model(), {"tune.target_steps": 320})
    assert calibration.reference.measure.target_loss == 0.25


def test_all_runs_warm_up_over_the_same_samples_and_then_keep_their_rate():
    model = Model()
    schedule = calibrate(model).reference.optimizer.schedule
    assert schedule.kind == "constant"
    assert schedule.warmup * EPOCH == pytest.approx(0.24 * TRAINING)
    for trial in model.list_trials(Purpose.PILOT):
        samples = trial.optimizer.schedule.warmup_fraction * trial.budget.samples
        assert samples == pytest.approx(0.24 * TRAINING)


@pytest.mark.parametrize(("slowest", "target"), [(0.9, 2.0), (0.5, 2.7)])
def test_the_target_is_the_median_unless_a_seed_would_reach_it_late(slowest, target):
    speeds = dict(zip(pilot.SEEDS[1:], (1.25, 1, slowest), strict=True))
    model = with_curve(lambda trial, x: 4 - 2 * speeds[trial.seed] * x / TRAINING)
    calibration = calibrate(model, RATE)
    assert calibration.reference.measure.target_loss == target
    expected = [(4 - target) / 2 / speed * TRAINING for speed in speeds.values()]
    assert calibration.samples == pytest.approx(expected)


def test_a_crossing_counts_only_if_the_loss_stays_below_the_target():
    run = Run(curve=[(0, 4.0), (10, 0.5), (20, 3.0), (30, 1.0), (40, 1.5)])
    assert pilot._find_crossing(run, 2.0) == 25
    assert pilot._find_crossing(run, 1.2) == math.inf


def test_a_rate_that_diverges_on_one_seed_is_halved():
    def alter(_, trial, run):
        is_unstable = trial.seed == pilot.SEEDS[2] and trial.optimizer.lr > 2**-6
        return diverge(run) if is_unstable else run

    assert calibrate(Model(alter=alter)).reference.optimizer.lr == 2**-6


def test_a_written_rate_is_neither_searched_nor_halved():
    model = Model()
    assert calibrate(model, {"optimizer.lr": 0.01}).reference.optimizer.lr == 0.01
    assert [x.optimizer.lr for x in model.list_trials(Purpose.PILOT)] == [0.01] * 3
    with pytest.raises(ConfigError, match=r"to inf .* of 9: change optimizer\.lr"):
        calibrate(Model(), {"optimizer.lr": 9})


@pytest.mark.parametrize(
    ("target", "halvings", "longest"), [(2, 1, 1.5), (2**-5, 7, 6)]
)
def test_runs_are_lengthened_until_they_reach_a_written_target(
    target, halvings, longest
):
    model = Model()
    calibration = calibrate(model, {"measure.target.loss": target})
    assert calibration.reference.measure.target_loss == target
    assert calibration.training == pytest.approx(halvings * TRAINING / 2)
    assert max(list_budgets(model)) == longest * TRAINING
    assert not model.notes


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"measure.target.loss": 1e-15}, "does not reach the target within 61,440"),
        ({"measure.target.loss": 5}, "the untrained model meets the target"),
        (BUDGET | {"tune.target_steps": 75}, "75 is not within .* has 75 steps"),
    ],
)
def test_impossible_settings_are_rejected(changes, message):
    with pytest.raises(ConfigError, match=message):
        calibrate(Model(), changes)


@pytest.mark.parametrize("target", [{}, {"measure.target.loss": 1e-15}])
def test_every_run_takes_a_written_budget(target):
    model = Model()
    calibration = calibrate(model, BUDGET | target)
    assert set(list_budgets(model)) == {1200}
    assert calibration.training == (1200 if target else 500)


def test_a_written_schedule_stays_and_has_one_budget():
    model = Model()
    reference = calibrate(model, COSINE).reference
    trials = [reference, *model.list_trials(Purpose.PILOT)]
    assert {trial.optimizer.schedule.kind for trial in trials} == {"cosine"}
    assert {trial.budget.samples for trial in trials} == {384 * BATCH}
    assert reference.measure.target_loss == pytest.approx(1.0, rel=0.01)


def test_the_budget_of_a_written_schedule_grows_for_a_written_target():
    calibration = calibrate(Model(), COSINE | {"measure.target.loss": 2**-5})
    assert calibration.reference.budget.samples == 2 * 384 * BATCH


def test_a_study_that_writes_all_three_values_has_no_pilot():
    experiment = read_sweep(RATE | BUDGET)
    (reference,) = experiment.references
    measure = structs.replace(reference.trial.measure, target_loss=2.0)
    written = reference._replace(
        trial=structs.replace(reference.trial, measure=measure)
    )
    model = Model()
    model.drive(pilot.calibrate(replace(experiment, references=(written,))))
    assert not model.list_trials(Purpose.PILOT)


def test_a_rate_without_effect_ends_the_search_after_three_runs():
    model = with_curve(lambda trial, x: 4 - x / TRAINING + trial.optimizer.lr / 100)
    calibration = calibrate(model)
    assert not calibration.has_rate_effect
    assert calibration.reference.optimizer.lr == 2**-6
    assert len(list_budgets(model)) == 3 + 3
    assert "none is tuned" in model.notes[-1]


def test_rates_that_reach_one_floor_at_different_times_have_an_effect():
    model = with_curve(lambda trial, x: max(1, 4 - trial.optimizer.lr * x))
    assert calibrate(model).has_rate_effect


@pytest.mark.parametrize(
    ("find_loss", "message"),
    [
        (lambda _, x: 4 if x == 0 else 4.01, "does not fall: .* from 4 to 4.01"),
        (lambda _, x: 4 if x == 0 else 4 - 1e-6, "does not fall: .* from 4 to 4 "),
        (
            lambda trial, x: 4 if x == 0 else 4 - 0.001 * 7 ** (trial.seed % 3),
            "does not fall by more than it differs between seeds",
        ),
        (
            lambda trial, x: 4 if x == 0 else 4 - 0.1 * 5 ** (trial.seed % 3),
            "does not fall by more than it differs between seeds",
        ),
        (lambda _, x: 4 if x == 0 else 0.009, "zero after a few steps"),
        (lambda _, x: 4 if x < 1.4 * TRAINING else 3, "differs more between seeds"),
    ],
)
def test_losses_without_a_meaningful_target_are_rejected(find_loss, message):
    with pytest.raises(ConfigError, match=message):
        calibrate(with_curve(find_loss))


@pytest.mark.parametrize("floor", [-50, 0, 1.08, 1000])
def test_a_fall_beyond_the_spread_of_the_seeds_gives_a_target_above_any_floor(floor):
    def find_loss(trial, samples):
        speed = 1 + 0.05 * (trial.seed % 3 - 1)
        return floor + 0.0234 - 0.01 * speed * samples / TRAINING

    calibration = calibrate(with_curve(find_loss), RATE)
    target = calibration.reference.measure.target_loss
    assert target - floor == pytest.approx(0.0134, abs=5e-4)
    assert sorted(calibration.samples)[1] == pytest.approx(TRAINING, rel=0.05)


def test_falls_from_losses_of_different_magnitudes_count():
    def find_loss(trial, samples):
        return 4 + 10 ** (1 + trial.seed % 3) * max(0, 1 - samples / TRAINING)

    assert calibrate(with_curve(find_loss), RATE).reference.measure.target_loss == 4


def test_a_negative_loss_is_not_taken_for_zero():
    calibration = calibrate(with_curve(lambda _, x: -1 - x / TRAINING), RATE)
    assert calibration.reference.measure.target_loss == -2


@pytest.mark.parametrize(("guess", "warns"), [(0.505, True), (0.515, False)])
def test_a_loss_near_that_of_guessing_gets_a_warning(guess, warns):
    """The last loss is 0.5."""
    experiment, model = read_sweep(), Model()
    reference = experiment.references[0]._replace(guess_loss=guess)
    model.drive(pilot.calibrate(replace(experiment, references=(reference,))))
    assert ("check the label" in model.notes[-1]) == warns


def test_a_failed_run_stops_the_pilot():
    def alter(_, trial, run):
        return Run(failure="the disk is full") if trial.optimizer.lr == 2**-8 else run

    with pytest.raises(
        FailedRunError, match=r"the disk is full; .* repeat the command"
    ):
        calibrate(Model(alter=alter))


def test_swept_optimizers_have_their_own_rates_and_share_the_easiest_target():
    model = Model()
    experiment = read_sweep({"optimizer.kind": ["sgd", "adamw"]})
    references = [x.reference for x in model.drive(pilot.calibrate(experiment))]
    rates = {x.optimizer.kind: x.optimizer.lr for x in references}
    assert rates == {"sgd": 2**-4, "adamw": 0.064}
    assert {x.measure.target_loss for x in references} == {1.001}
    assert len(model.notes) == 1


def test_swept_problems_have_their_own_targets():
    experiment = read_sweep({"problem.batch": [4, 8]})
    targets = {}
    for calibration in Model().drive(pilot.calibrate(experiment)):
        reference = calibration.reference
        targets[reference.problem.batch] = reference.measure.target_loss
    assert targets[8] < targets[4] < 1


def test_early_divergences_do_not_shorten_the_share_of_a_written_budget():
    calibration = calibrate(Model(rates={"allreduce": 2**-13}), BUDGET)
    assert calibration.training == pytest.approx(500)


def test_equal_final_losses_show_a_rate_without_effect_on_any_evaluation_points():
    def alter(_, trial, run):
        return run._replace(curve=run.curve[:: 15 if trial.optimizer.lr > 0.02 else 1])

    model = Model(alter=alter)
    model.count_halving_samples = lambda _: TRAINING / 8
    assert not calibrate(model).has_rate_effect

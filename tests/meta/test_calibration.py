"""The law for sample factors against its calibration data, and their program."""

import shutil
from functools import partial

import numpy as np
import pytest

from dsgd_bench.tools.standard.hours import law
from tests.support.manual import import_script

calibration = import_script("calibration")
fit, schedules = calibration.fit, calibration.schedules
ensemble, search, workloads, cells = (
    import_script(f"calibration_runs.{name}")
    for name in ("ensemble", "search", "workloads", "cells")
)

needs_compiler = pytest.mark.skipif(not shutil.which("cc"), reason="no C compiler")


def flatten(constants):
    return [*constants.delay, *constants.spread, constants.scatter]


def test_the_constants_are_close_to_the_fit_of_the_data():
    fitted, used = calibration.fit_constants(), law.CALIBRATION
    for weight, expected in zip(fitted[:2], used[:2], strict=True):
        tolerance = np.log(expected.high / expected.low) / 10
        assert np.log(weight) == pytest.approx(np.log(expected), abs=tolerance)
        assert weight.value == pytest.approx(expected.value, rel=0.05)
    assert fitted.scatter == pytest.approx(used.scatter, rel=0.05)


def test_the_data_cover_every_cell_and_the_calibrated_range():
    outcomes = calibration.read_outcomes()
    assert outcomes.keys() == workloads.WORKLOADS.keys()
    for own in outcomes.values():
        assert sorted(each.cell for each in own) == sorted(schedules.list_cells())
        assert max(each.workers for each in own) == law.MAX_WORKERS
        spread = max(each.spread for each in own)
        assert spread == pytest.approx(law.MAX_SPREAD, abs=0.05)


def follow_law(outcomes, delay_cost, spread_cost):
    constants = fit.with_costs(np.log([delay_cost, spread_cost]))
    return tuple(
        each._replace(factor=each.predict(constants).value, is_lower_bound=False)
        for each in outcomes
    )


def test_the_fit_recovers_known_weights_and_never_sees_the_workload_left_out():
    template = calibration.read_outcomes()["digits-cnn"]
    known = {name: follow_law(template, 2.0, 0.3) for name in "abc"}
    fitted = flatten(fit.fit_law(list(known.values())))
    assert fitted == pytest.approx([2.0] * 3 + [0.3] * 3 + [1.0], rel=1e-4)
    found = fit.cross_validate(known | {"other": follow_law(template, 20.0, 3.0)})
    assert not any(found["other"].covered)
    assert max(found["other"].losses) > 1.3


def test_the_search_finds_the_best_setting_and_its_length():
    workload = workloads.WORKLOADS["digits-mlp"]

    def train(runs):  # the best setting needs 20,000 gradients
        needed = [
            20_000 * (1 + np.log(run.lr / 1.6**2) ** 2) * (1.9 - run.momentum)
            for run in runs
        ]
        ratios = np.divide(needed, [run.length for run in runs])
        return list(workload.target * ratios**workload.slope)

    state = search.Search("digits-mlp", 8000, [1.0, 1.0], limit=50_000)
    capped = search.Search("digits-mlp", 8000, [1.0, 1.0], limit=10_000)
    search.run_searches([state, capped], train)
    assert (state.momentum, state.is_lower_bound) == (0.9, False)
    assert state.length == pytest.approx(20_000)
    assert (capped.length, capped.is_lower_bound) == (10_000, True)


@pytest.mark.slow
@needs_compiler
@pytest.mark.parametrize("name", workloads.WORKLOADS)
def test_a_gradient_matches_finite_differences(name):
    model, x = workloads.get_model(name), workloads.get_initial(name)
    g, samples = np.empty_like(x), np.arange(8)
    model.gradient(x, samples, g)
    norm = np.linalg.norm(g)
    loss = partial(model.gradient, indices=samples, out=np.empty_like(x))
    slope = (loss(x + 1e-3 * g / norm) - loss(x - 1e-3 * g / norm)) / 2e-3
    assert slope == pytest.approx(norm, rel=0.01)


@pytest.mark.slow
@needs_compiler
@pytest.mark.filterwarnings("ignore::RuntimeWarning")
@pytest.mark.parametrize("algorithm", schedules.FORMS)
def test_a_run_learns_and_is_unaffected_by_a_diverging_one(algorithm):
    trial = schedules.create_trial(schedules.Schedule(algorithm, 4))
    run = ensemble.Run("digits-mlp", 0, 600, 0.3, 0.9)
    diverging = ensemble.Run("teacher-regression", 1, 600, 1e4, 0.0)
    (alone,) = ensemble.train(trial, [run])
    assert alone < np.log(10) / 2
    assert ensemble.train(trial, [diverging, run]) == pytest.approx(
        [np.inf, alone], 0.02
    )


@pytest.mark.slow
def test_a_cell_has_the_statistics_of_the_marked_gradients():
    row = cells.simulate_cell(schedules.Schedule("sgp", 4))
    assert (row["unseen"], row["spread"]) == (1.5, 1 / 2 - 1 / 4)

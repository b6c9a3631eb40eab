"""Whole pilots of a model whose loss falls by 1 per step at its best rate."""

import math
from dataclasses import dataclass, replace
from types import SimpleNamespace

import numpy as np
import pytest
from msgspec import structs

from dsgd_bench.config import read_study
from dsgd_bench.config.cells import resolve
from dsgd_bench.spec.trial import BudgetSpec
from dsgd_bench.study.durations import STOPPED_BUDGET
from dsgd_bench.study.pilot import (
    baseline,
    calibration,
    duration,
    rate_search,
    revisions,
    rules,
    target_steps,
    workload_search,
)
from dsgd_bench.study.pilot.runs import PilotRuns, _read_curve, list_references
from dsgd_bench.study.pilot.setup import PilotSetup
from dsgd_bench.study.stacked import runs as stacked_runs
from dsgd_bench.study.stacked.curves import Curve
from tests.support.runs import synthetic

STUDY = "problem.hidden=[4]", "slowdown.kind=none", "algorithm.kind=allreduce"
BATCH, SAMPLES = 8 * 2, 1536
"""The global batch of the sweep's reference size, and the training digits."""


def train(trial, runs, best_lr):
    """Return curves from a loss of 1,000; the best rate grows with the batch."""
    batch, curves = trial.ranks * trial.step_batch, []
    target = trial.measure.target_loss or -math.inf
    for run in runs:
        speed = 1 / (1 + abs(math.log(run.lr / (best_lr * batch / BATCH))))
        curve = Curve()
        for epochs in np.linspace(0, trial.budget.epochs, 3).tolist():
            loss = 1000 - speed * epochs * SAMPLES / batch
            curve.add(epochs, loss, loss - target)
        curves.append(curve)
    return curves


def count_steps(epochs, batch=BATCH):
    return epochs * SAMPLES / batch


@pytest.fixture(scope="module")
def study():
    return read_study("sweep", [*STUDY, "study.ranks=8"])


@pytest.fixture(scope="module")
def reference(study):
    return list_references(study)[0]


def test_a_table_gets_the_loss_after_160_steps_and_each_batch_its_rate(
    study, tmp_path, monkeypatch
):
    monkeypatch.setattr(stacked_runs, "train", lambda *x, **_: train(*x, best_lr=0.25))
    monkeypatch.setattr(baseline, "estimate_seconds", lambda _: None)
    calibration.obtain_record(study, PilotSetup(tmp_path))
    chosen = calibration.read_choices(study, tmp_path)
    assert (chosen.target_loss, chosen.target_steps) == (840, 160)
    assert [search.accumulation for search in chosen.searches] == [8, 16, 32, 64, 4]
    for search in chosen.searches:
        assert 1 / 1.2 < search.lr / (0.25 * search.accumulation / 8) < 1.2

    first = chosen.searches[0]
    assert first.lr == 0.25
    assert count_steps(first.epochs) == pytest.approx(160, rel=0.01)
    assert count_steps(first.budget) == pytest.approx(288, rel=0.01)
    # A row without a search gets half the effective rate, and twice the budget.
    momentum = list_references(study)[0].optimizer.momentum
    effective = 0.25 / (1 - first.momentum)
    assert chosen.lr / (1 - momentum) == pytest.approx(effective / 2, rel=0.01)
    assert chosen.samples == pytest.approx(2 * 288 * BATCH, abs=1)


@dataclass(frozen=True)
class WorkloadRuns(PilotRuns):
    """Runs that pass for a workload's, and list their rates, seeds and steps."""

    best_lr: float = 0.25
    trained: list | None = None

    def train_baseline(self, batches, epochs, runs, **_):
        return self.train_stored(self.build_baseline(batches, epochs), runs)

    def train_stored(self, trial, runs):
        steps = round(count_steps(trial.budget.epochs))
        self.trained.extend((run.lr, run.seed, steps) for run in runs)
        return train(trial, runs, self.best_lr)


@pytest.mark.parametrize("best_lr", [4.0**-1, 4.0**-10])
def test_a_workload_gets_the_loss_after_160_steps_of_four_seeds(reference, best_lr):
    runs = WorkloadRuns(reference, best_lr=best_lr, trained=[])
    found = workload_search.search_baseline(runs, has_budget=False)
    (search,) = found.searches
    assert (found.target, found.warning, found.is_on_plateau) == (840, "", False)
    assert search.lr == pytest.approx(best_lr, rel=0.01)
    assert count_steps(search.epochs) == pytest.approx(160, rel=0.01)
    assert count_steps(search.budget) == pytest.approx(384)
    assert len({seed for _, seed, steps in runs.trained if steps == 384}) == 4


def test_adam_starts_at_its_default_rate_with_short_runs():
    changes = "study.ranks=8", "optimizer.kind=adamw", "tune.target_steps=1600"
    study = read_study("sweep", [*STUDY, *changes])
    runs = WorkloadRuns(list_references(study)[0], tables=study.tables, trained=[])
    runs = replace(runs, revision=revisions.LATEST, best_lr=0.004)
    found = workload_search.search_baseline(runs, has_budget=False)
    short = [lr for lr, _, steps in runs.trained if steps == 160]
    assert short == [0.001, 0.00025, 0.004, 0.016]
    assert (found.target, found.searches[0].lr) == (1000 - 1600, 0.004)


@pytest.mark.parametrize(("ranks", "steps"), [(8, 0), (9, 1600)])
def test_a_workload_on_more_than_8_ranks_gets_a_late_target(study, ranks, steps):
    trial = study.trials[0]
    problem = structs.replace(trial.problem, kind="torch")
    trial = structs.replace(trial, ranks=ranks, problem=problem)
    assert target_steps.choose_default(structs.replace(study, trials=(trial,))) == steps


@pytest.mark.parametrize(
    ("trained", "held", "has_target", "sample"),
    [
        (70_000, 0, False, 600),
        (70_000, 100, False, 500),
        (70_000, 500, False, 300),  # at least half of the passes
        (7_000, 0, False, 256),
        (70_000, 0, True, 2048),
        (700_000, 0, False, None),
    ],
)
def test_70_evaluations_cost_a_fifth_of_the_training(
    study, trained, held, has_target, sample
):
    """A gradient costs three forward passes, and the default sample is 4,096."""
    runs = SimpleNamespace(
        budget_epochs=trained / 10**6,
        problem=SimpleNamespace(samples=10**6, held=held),
        reference=SimpleNamespace(
            measure=SimpleNamespace(has_target=has_target, sample=4096)
        ),
    )
    assert target_steps.limit_sample(study, runs) == sample


@pytest.mark.parametrize(
    ("length", "is_alone", "steps", "batch"),
    [(1, False, 384, BATCH), (0.25, False, 96, BATCH), (1, True, 384, BATCH // 8)],
)
def test_a_run_for_a_shared_rate_has_its_steps_and_batch(
    reference, length, is_alone, steps, batch
):
    trial = PilotRuns(reference).build_trial(0.1, length, is_alone=is_alone)
    assert (trial.budget.steps, trial.ranks * trial.step_batch) == (steps, batch)


def test_a_curve_is_read_in_fractions_of_its_run(reference):
    curve = Curve()
    for epochs, loss in (0.0, 9.0), (4.0, 3.0), (8.0, -1.0):
        curve.add(epochs, loss, margin=loss)
    read = PilotRuns(reference).to_loss_curve(curve, epochs=8.0)
    assert (list(read.progress), read.reached_at) == ([0, 0.5, 1], 7 / 8)


def test_a_stored_run_counts_the_samples_of_all_workers(tmp_path):
    """Four workers have batches of 32, and an epoch has 640 samples."""
    trace = synthetic.make_trace(synthetic.make_trial(), moments=3)
    trace["copy_steps"][:] = [0, 5, 10]
    trace["loss_of_mean"][:] = [2.0, 1.0, 0.0]
    path = synthetic.save(trace, tmp_path) / "trace.h5"
    curve = rate_search.read_curve(trace.trial, path, 640)
    assert (curve.epochs, curve.crossing) == ([0, 1, 2], 1.5)


def test_the_curve_of_a_shared_rate_is_read_in_fractions_of_its_steps():
    trial = structs.replace(synthetic.make_trial(), budget=BudgetSpec(steps=40))
    variables = {
        "copy_steps": np.array([[0, 10, 30, 40]]),
        "loss_of_mean": np.array([2.0, 0.6, 0.4, 0.3]),
        "accuracy_of_mean": np.zeros(4),
    }
    curve = _read_curve(trial, variables)  # the target is 0.5
    assert (list(curve.progress), curve.reached_at) == ([0, 0.25, 0.75, 1], 0.75)


def test_several_problems_share_the_lowest_rate_and_the_easiest_target(
    study, reference, tmp_path, monkeypatch
):
    choices = [rules.Choice(0.2, 0.7, 4, is_on_plateau=True), rules.Choice(0.1, 0.5)]
    monkeypatch.setattr(calibration, "_choose", lambda *_: choices.pop())
    monkeypatch.setattr(calibration, "_announce_start", lambda *_, **__: None)
    pilots = [
        PilotRuns(structs.replace(reference, budget=BudgetSpec(samples=samples)))
        for samples in (100, 300)
    ]
    chosen = calibration._choose_for_all(study, pilots, PilotSetup(tmp_path))
    assert (chosen.lr, chosen.target_loss, chosen.samples) == (0.1, 0.7, 4 * 300)
    assert chosen.is_on_plateau


def test_a_table_gets_the_loss_after_the_written_steps(monkeypatch):
    monkeypatch.setattr(stacked_runs, "train", lambda *x, **_: train(*x, best_lr=0.25))
    monkeypatch.setattr(baseline, "BATCH_FACTORS", (1,))
    study = read_study("sweep", [*STUDY, "study.ranks=8", "tune.target_steps=100"])
    runs = PilotRuns(list_references(study)[0], tables=study.tables)
    assert baseline.search_baseline(runs, has_budget=False).target == 900


def test_the_forecast_has_the_runs_of_a_workloads_pilot(reference):
    """There are 8 coarse rates, 3 more near the best, 4 seeds and a search of 4."""
    planned = duration._list_first_runs(PilotRuns(reference))
    steps = [count_steps(run.budget.epochs) for run in planned]
    search = [STOPPED_BUDGET * 384, *[1.1 * 160] * 3]
    assert steps == pytest.approx([160] * 11 + [384] * 4 + search)


@pytest.mark.parametrize(
    ("keys", "short", "full"),
    [([], 0, 3), ([resolve.TARGET], 4, 4), ([resolve.TARGET, resolve.LR], 19, 6)],
)
def test_the_forecast_has_the_runs_of_a_shared_rate(reference, keys, short, full):
    planned = duration._list_shared_runs(PilotRuns(reference), keys)
    assert [run.budget.steps for run in planned] == [96] * short + [384] * full

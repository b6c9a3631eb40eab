"""Limits on the sample size, curve points and workers that are evaluated."""

from typing import Any

import numpy as np
import pytest

import dsgd_bench as db
from dsgd_bench.spec.trial import MeasureSpec
from dsgd_bench.study import plan
from dsgd_bench.study.estimates import durations
from dsgd_bench.trace import reader
from dsgd_bench.trial.scoring.evaluation_limits import (
    COARSE_BISECTIONS,
    COARSE_CURVE_POINTS,
    MIN_CURVE_POINTS,
    EvaluationLimits,
    choose_limits,
)
from tests.support.workloads.evaluation import LossCurveProblem


@pytest.mark.parametrize("epochs", [1, 10, 100])
def test_evaluation_gets_a_fifth_of_the_passes(epochs: int) -> None:
    problem: Any = LossCurveProblem(np.zeros(0))
    problem.samples, problem.held = 60_000, 10_000
    measure = MeasureSpec(sample=5000)
    limits = choose_limits(measure, problem, epochs * 60_000)
    assert (limits.sample, limits.local_points, limits.workers) == (5000, 2, 8)
    evaluation, training = limits.points * 15_000, 3 * epochs * 60_000
    fifth = evaluation <= 0.2 * (evaluation + training) * (1 + 1e-12)
    assert fifth or limits.points == MIN_CURVE_POINTS


def test_small_closed_form_or_requested_evaluation_is_exact() -> None:
    problem: Any = LossCurveProblem(np.zeros(0))
    assert choose_limits(MeasureSpec(sample=100), problem, 1e9) == EvaluationLimits()
    assert choose_limits(MeasureSpec(sample=99), problem, 1e9) != EvaluationLimits()
    assert choose_limits(MeasureSpec(sample=0), problem, 1e9) == EvaluationLimits()
    problem.held = None
    assert choose_limits(MeasureSpec(sample=99), problem, 1e9) == EvaluationLimits()


@pytest.mark.parametrize("kind", ["allreduce", "adpsgd"])
def test_a_shared_sample_finds_the_same_crossing_with_few_models(kind, tmp_path):
    tables = {
        "study": {"ranks": 4, "budget": {"steps": 120}},
        "problem": {"kind": "softmax", "data": "digits", "batch": 4},
        "optimizer": {"lr": 0.3},
        "compute": {"mode": "emulated", "seconds": 0.004},
        "measure": {"target": {"loss": 0.6}, "average_window": 0.1},
        "algorithm": {"kind": kind},
    }
    traces = []
    for is_shared in (False, True):
        study = db.read_study(tables, {"measure.shared_sample": is_shared})
        db.simulate(study, results=tmp_path / str(is_shared))
        traces += map(reader.open_trace, tmp_path.glob(f"{is_shared}/*/*/trace.h5"))
    full, coarse = traces
    assert coarse.time_to_target.sustained.seconds == pytest.approx(
        full.time_to_target.sustained.seconds
    )
    assert np.array_equal(
        coarse["loss_of_mean"][[0, -1]], full["loss_of_mean"][[0, -1]]
    )
    evaluated = len(coarse["loss_of_mean"])
    assert evaluated <= COARSE_CURVE_POINTS + 2 * COARSE_BISECTIONS
    assert len(full["loss_of_mean"]) > 40
    estimate = durations.count_evaluations(plan.estimate_cost(study.trials[0]))
    if kind != "allreduce":
        evaluated += np.isfinite(coarse["local_loss"]).sum()
    assert evaluated / 1.5 <= estimate <= 1.5 * evaluated

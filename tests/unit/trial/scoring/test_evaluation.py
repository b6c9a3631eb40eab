"""Evaluation: the same evaluation points on all ranks, and values that match theory."""

import tracemalloc
from typing import Any
from unittest import mock

import numpy as np
import pytest

from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.problems import Evaluation
from dsgd_bench.problems.sampling import draw_subsample, summarize_losses
from dsgd_bench.spec.trial import MeasureSpec
from dsgd_bench.testing.harness import ScriptedProblem, zero_gradient
from dsgd_bench.trace import grid
from dsgd_bench.trial.scoring import evaluation
from dsgd_bench.trial.scoring.evaluation import EvaluationSettings, TimedModel, evaluate
from dsgd_bench.trial.scoring.evaluation_limits import (
    EvaluationLimits,
)
from dsgd_bench.trial.scoring.snapshots import Snapshots
from tests.support.workloads.evaluation import LossCurveProblem
from tests.support.worlds import Ranks

ROUNDING: dict[str, Any] = {"rtol": 1e-12, "atol": 1e-12}


def run_evaluation(fabric, problem, models, times, scope):
    """Evaluate a run that yields the given models at the given times; last is final."""
    snapshots = Snapshots(models[0], 1024)
    for steps, (x, time) in enumerate(zip(models, times, strict=True)):
        snapshots.record(x, steps, float(time), np.nan, 0.0)
    final = TimedModel(models[-1], len(models) - 1, float(times[-1]))
    return evaluate(problem, fabric, snapshots, final, scope)


def by_squared_norm(fabric, models, times, scope):
    models = np.array(models, float)
    return run_evaluation(
        fabric,
        ScriptedProblem(fabric.rank, models[0], zero_gradient),
        models,
        times,
        scope,
    )


def test_evaluates_mean_once_and_distance_to_it(world: Ranks, size: int) -> None:
    times = np.arange(11) * 1e-3

    def work(fabric: Fabric):
        models = [(time, fabric.rank) for time in times]
        return by_squared_norm(fabric, models, times, EvaluationSettings(MeasureSpec()))

    middle = (size - 1) / 2
    for rank, result in enumerate(world.together(size, work)):
        np.testing.assert_allclose(
            result.loss_of_mean, times**2 + middle**2, **ROUNDING
        )
        np.testing.assert_allclose(result.copy_time, times, **ROUNDING)
        np.testing.assert_allclose(result.local_loss, times**2 + rank**2, **ROUNDING)
        np.testing.assert_allclose(
            result.distance_squared, (rank - middle) ** 2, **ROUNDING
        )


def test_uses_latest_snapshots_at_limited_number_of_points(
    world: Ranks, size: int
) -> None:
    def work(fabric: Fabric):
        times = np.arange(13) * 0.02 * (1 + fabric.rank)
        models = times[:, None]
        return by_squared_norm(
            fabric, models, times, EvaluationSettings(MeasureSpec(snapshots=10))
        )

    for rank, result in enumerate(world.together(size, work)):
        assert 8 <= len(result.time) <= 11
        expected = np.floor(result.time / (0.02 * (1 + rank)) + 1e-9).clip(max=12)
        assert result.copy_steps.tolist() == expected.tolist()


def test_identical_workers_are_evaluated_at_common_step() -> None:
    """A grid time falls between the times at which the two ranks finish step 2."""
    between = grid.time_after(2.0)

    def work(fabric: Fabric):
        times = [0.0, 1.5, between + (fabric.rank - 0.5) * 1e-3, 3.0]
        scope = EvaluationSettings(MeasureSpec(), identical=True)
        return by_squared_norm(fabric, np.arange(4)[:, None], times, scope)

    for result in World(2).run(work):
        assert result.loss_of_mean.tolist() == [0.0, 1.0, 4.0, 9.0]
        assert result.time[2] > between
        assert not result.distance_squared.any()


@pytest.mark.parametrize("ranks", [1, 2, 3])
def test_identical_replicas_are_not_sent(ranks: int) -> None:
    def work(fabric: Fabric):
        scope = EvaluationSettings(MeasureSpec(), identical=True)
        with mock.patch.object(fabric, "average", side_effect=AssertionError):
            return by_squared_norm(fabric, np.arange(5)[:, None], range(5), scope)

    for result in World(ranks).run(work):
        assert result.loss_of_mean.tolist() == [0.0, 1.0, 4.0, 9.0, 16.0]
        assert not result.distance_squared.any()


def test_replicas_that_should_be_identical_show_their_distance() -> None:
    def work(fabric: Fabric):
        models = [[0.0], [1.0 + 2 * fabric.rank], [5.0]]
        scope = EvaluationSettings(MeasureSpec(), identical=True)
        return by_squared_norm(fabric, models, [0.0, 1.0, 2.0], scope)

    for result in World(2).run(work):
        assert result.loss_of_mean.tolist() == [0.0, 4.0, 25.0]
        assert result.distance_squared.tolist() == [0.0, 1.0, 0.0]


def test_snapshot_times_increase_despite_clock_differences() -> None:
    """Rank 0 started its clock later, by more than a step."""

    def work(fabric: Fabric):
        times = [0.0, *(np.arange(1, 9) + 1.5 * fabric.rank)]
        scope = EvaluationSettings(MeasureSpec(), identical=True)
        return by_squared_norm(fabric, np.arange(9)[:, None], times, scope)

    for result in World(2).run(work):
        assert (np.diff(result.copy_time) >= 0).all()
        assert (result.copy_time <= result.time).all()
        assert result.loss_of_mean.tolist() == (result.copy_steps**2).tolist()


def test_evaluates_server_model_if_there_are_servers() -> None:
    """Two servers each hold half of (3, 4); the three workers have other models."""
    parts = {3: [3.0, 0.0], 4: [0.0, 4.0]}

    def work(fabric: Fabric):
        x = parts.get(fabric.rank, [3.0 + fabric.rank, 4.0])
        return by_squared_norm(
            fabric, [x, x], [0, 2], EvaluationSettings(MeasureSpec(), servers=2)
        )

    results = World(5).run(work)
    for point in range(2):
        losses = [result.loss_of_mean[point] for result in results]
        assert losses == pytest.approx([25.0] * 5)
        distances = [result.distance_squared[point] for result in results]
        np.testing.assert_allclose(distances[:3], [0.0, 1.0, 4.0], atol=1e-12)
        assert np.isnan(distances[3:]).all()
        assert np.isnan([result.local_loss[point] for result in results[3:]]).all()


# --- sampling error and the number of evaluations


def test_standard_error_assumes_sampling_without_replacement() -> None:
    """The scatter over many samples matches the reported standard error."""
    random = np.random.default_rng(1)
    losses = random.exponential(size=400)
    far = []
    for seed in range(1000):
        some = draw_subsample(len(losses), 200, seed)
        (estimate,) = summarize_losses(losses[None, some], len(losses), [0.0], [0.0])
        far.append((estimate.loss - losses.mean()) / estimate.error)
    # a standard deviation estimated from 1000 values has a standard error of 2 %
    assert np.std(far) == pytest.approx(1.0, rel=0.08)
    assert np.mean(far) == pytest.approx(0.0, abs=0.15)


def test_sample_is_fixed_and_full_set_has_no_error() -> None:
    np.testing.assert_array_equal(
        draw_subsample(100, 10, 3), draw_subsample(100, 10, 3)
    )
    some = draw_subsample(100, 99, 3)
    assert some is not None
    assert len(set(some.tolist())) == 99
    assert draw_subsample(100, 100, 3) is None
    assert draw_subsample(100, 0, 3) is None
    (exact,) = summarize_losses(np.array([[1.0, 2.0]]), 2, [0.5], [0.25])
    assert exact == Evaluation(loss=2.0, accuracy=0.25, error=0.0)


def first_step_at_target(losses, extent, target):
    """Return the first step at the target, and the problem with its evaluation log."""
    problem, steps = LossCurveProblem(losses), np.arange(len(losses), dtype=float)
    scope = EvaluationSettings(
        MeasureSpec(target_loss=target, snapshots=10), extent, identical=True
    )
    (result,) = World(1).run(
        lambda fabric: run_evaluation(fabric, problem, steps[:, None], steps, scope)
    )
    assert (np.diff(result.time) > 0).all()
    assert len(problem.evaluated) == len(result.time)
    return result.copy_steps[result.loss_of_mean <= target][:1].tolist(), problem


@pytest.mark.parametrize("target", [3.0, 2.0, 1.99, 1.0, 0.62, 0.5, 0.0])
def test_bisection_finds_first_step_at_target(target: float) -> None:
    losses = 0.5 + 1.5 * np.exp(-np.arange(81) / 16)
    step, problem = first_step_at_target(
        losses, EvaluationLimits(50, points=11, local_points=2), target
    )
    assert step == np.flatnonzero(losses <= target)[:1].tolist()
    assert len(problem.evaluated) <= 11 + 4


@pytest.mark.parametrize("dip", range(50, 56))
def test_single_dip_below_target_counts(dip: int) -> None:
    losses = 1 + 8 / (8 + np.arange(81))
    losses[dip] = 1.1
    assert first_step_at_target(losses, EvaluationLimits(), 1.11)[0] == [dip]


def test_large_models_need_one_extra_vector_per_rank(monkeypatch) -> None:
    dimension, times = 2**17 + 5, np.arange(9) * 1e-3
    monkeypatch.setattr(evaluation, "BLOCK_BYTES", 2**15)
    monkeypatch.setattr(evaluation, "PASS_BYTES", 2**15)
    ramp = np.linspace(0.0, 1.0, dimension)
    histories = [Snapshots(ramp, len(times)) for _ in range(2)]
    for rank, snapshots in enumerate(histories):
        for steps, time in enumerate(times):
            snapshots.record(ramp * (steps + 2 * rank), steps, float(time), np.nan, 0.0)

    def work(fabric: Fabric):
        snapshots = histories[fabric.rank]
        final = TimedModel(snapshots.model(snapshots.taken[-1]), 8, float(times[-1]))
        problem = ScriptedProblem(fabric.rank, np.zeros(1), zero_gradient)
        settings = EvaluationSettings(MeasureSpec())
        return evaluate(problem, fabric, snapshots, final, settings)

    tracemalloc.start()
    results = World(2).run(work)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak < 2 * 1.5 * ramp.nbytes
    for result in results:
        np.testing.assert_allclose(
            result.loss_of_mean, ramp @ ramp * np.arange(1, 10) ** 2
        )
        np.testing.assert_allclose(result.distance_squared, ramp @ ramp)


def test_small_models_are_averaged_in_a_vector_of_the_fabric() -> None:
    times = np.arange(4) * 1e-3

    def work(fabric: Fabric) -> list[bool]:
        vector = fabric.zeros_like(np.zeros(1))
        spy = mock.Mock(wraps=fabric, rank=fabric.rank, size=fabric.size)
        spy.zeros_like.return_value = vector
        by_squared_norm(spy, times[:, None], times, EvaluationSettings(MeasureSpec()))
        return [call.args[0] is vector for call in spy.average.call_args_list]

    assert World(2).run(work) == [[True] * len(times)] * 2

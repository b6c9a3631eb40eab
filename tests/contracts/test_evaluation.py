"""Evaluation: the same points on every rank, and numbers that theory gives."""

from collections.abc import Sequence
from typing import Any

import numpy as np
import pytest
from worlds import Ranks

from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.problems import Evaluation
from dsgd_bench.problems.sampling import drawn, estimated
from dsgd_bench.spec.trial import MeasureSpec
from dsgd_bench.testing.driving import Sloped, flat
from dsgd_bench.trace.evaluations import Evaluations
from dsgd_bench.trial.evaluation import (
    LEAST,
    Extent,
    Scope,
    chosen,
    evaluate,
    extent,
)
from dsgd_bench.trial.snapshots import Snapshots


def evaluated(fabric: Fabric, *, step: float, steps: int, capacity: int) -> Evaluations:
    """Evaluate a run whose model is (time, rank) in every element, by squared norm."""
    snapshots = Snapshots(np.zeros(2), capacity=capacity, distance=1e-3, by_step=False)
    x, time = np.zeros(2), 0.0
    for k in range(steps + 1):
        time = k * step
        x[:] = time, fabric.rank
        snapshots.take_if_due(x, step=k, time=time)
    problem: Any = Sloped(fabric.rank, x, flat)
    return evaluate(problem, fabric, snapshots, (x, time, time), Scope(MeasureSpec()))


def test_the_mean_is_evaluated_once_and_the_distance_is_to_the_mean(
    world: Ranks, size: int
) -> None:
    results = world.together(
        size, lambda fabric: evaluated(fabric, step=1e-3, steps=10, capacity=20)
    )
    times = np.arange(11) * 1e-3
    middle = (size - 1) / 2
    of_mean = np.array([result.loss_of_mean for result in results])
    # rounding of squares of numbers up to eight, in double precision
    rounding: dict[str, Any] = {"rtol": 1e-12, "atol": 1e-12}
    for rank, result in enumerate(results):
        np.testing.assert_allclose(of_mean[rank], times**2 + middle**2, **rounding)
        np.testing.assert_allclose(result.copy_time, times, **rounding)
        np.testing.assert_allclose(result.local_loss, times**2 + rank**2, **rounding)
        np.testing.assert_allclose(
            result.distance_squared, (rank - middle) ** 2, **rounding
        )


def test_no_more_points_are_evaluated_than_snapshots_were_asked_for(
    world: Ranks, size: int
) -> None:
    """Steps are twenty times as long as the first distance, and uneven."""

    def work(fabric: Fabric) -> Evaluations:
        step = 0.02 * (1 + fabric.rank)
        return evaluated(fabric, step=step, steps=12, capacity=10)

    results = world.together(size, work)
    points = {len(result.copy_time) for result in results}
    assert len(points) == 1
    assert 5 <= points.pop() <= 11  # and the end
    for rank, result in enumerate(results):
        assert result.copy_time[-1] == 12 * (0.02 * (1 + rank))


def test_where_ranks_serve_the_center_is_evaluated_and_workers_are_apart_from_it() -> (
    None
):
    """Two servers have half of (3, 4) each; the three workers' models are their own."""
    parts = {3: [3.0, 0.0], 4: [0.0, 4.0]}

    def work(fabric: Fabric) -> Evaluations:
        x = np.array(parts.get(fabric.rank, [3.0 + fabric.rank, 4.0]))
        snapshots = Snapshots(x, capacity=4, distance=1.0, by_step=False)
        snapshots.take_if_due(x, step=0, time=0.0)
        problem: Any = Sloped(fabric.rank, x, flat)
        return evaluate(
            problem, fabric, snapshots, (x, 2.0, 2.0), Scope(MeasureSpec(), servers=2)
        )

    results = World(5).run(work)
    for point in range(len(results[0].copy_time)):
        losses = [result.loss_of_mean[point] for result in results]
        assert losses == pytest.approx([25.0] * 5)
        distances = [result.distance_squared[point] for result in results]
        np.testing.assert_allclose(distances[:3], [0.0, 1.0, 4.0], atol=1e-12)
        assert np.isnan(distances[3:]).all()
        assert np.isnan([result.local_loss[point] for result in results[3:]]).all()


# --- what a sample says, and how much is evaluated


def test_the_standard_error_is_that_of_samples_without_repetition() -> None:
    """Over many samples, estimates scatter as much as each says of itself."""
    random = np.random.default_rng(1)
    losses = random.exponential(size=400)
    far = []
    for seed in range(1000):
        some = drawn(len(losses), 200, seed)
        (estimate,) = estimated(losses[None, some], len(losses), [0.0], [0.0])
        far.append((estimate.loss - losses.mean()) / estimate.error)
    # relative to 1, the standard deviation of 1000 numbers has a standard error of 2 %
    assert np.std(far) == pytest.approx(1.0, rel=0.08)
    assert np.mean(far) == pytest.approx(0.0, abs=0.15)


def test_a_sample_is_drawn_once_for_all_and_the_whole_set_has_no_error() -> None:
    np.testing.assert_array_equal(drawn(100, 10, 3), drawn(100, 10, 3))
    some = drawn(100, 99, 3)
    assert some is not None
    assert len(set(some.tolist())) == 99
    assert drawn(100, 100, 3) is None
    assert drawn(100, 0, 3) is None
    (exact,) = estimated(np.array([[1.0, 2.0]]), 2, [0.5], [0.25])
    assert exact == Evaluation(loss=2.0, accuracy=0.25, error=0.0)


class Course:
    """A problem whose models are times, with the loss that a run has at each."""

    held, samples, labels, optimum = 10, 100, None, None

    def __init__(self, losses: np.ndarray) -> None:
        self.losses = losses
        self.evaluated: list[float] = []

    def initial(self) -> np.ndarray:
        return np.zeros(1)

    def evaluate(self, models: Sequence[np.ndarray], sample: int) -> list[Evaluation]:
        self.evaluated += [float(x[0]) for x in models]
        return [Evaluation(self.losses[round(float(x[0]))], 0.0, 0.1) for x in models]


def course(
    losses: np.ndarray, extent: Extent, target: float
) -> tuple[Any, Evaluations]:
    """Evaluate a run of one rank that has so many losses, one a step."""
    snapshots = Snapshots(np.zeros(1), capacity=len(losses), distance=1.0, by_step=True)
    for step in range(len(losses)):
        snapshots.take_if_due(np.full(1, float(step)), step=step, time=float(step))
    last = float(len(losses) - 1)
    problem: Any = Course(losses)
    scope = Scope(MeasureSpec(target_loss=target), extent)
    work = lambda fabric: evaluate(  # noqa: E731
        problem, fabric, snapshots, (np.full(1, last), last, last), scope
    )
    return problem, World(1).run(work)[0]


@pytest.mark.parametrize("target", [3.0, 2.0, 1.99, 1.0, 0.62, 0.5, 0.0])
def test_fewer_points_find_the_target_where_all_find_it(target: float) -> None:
    losses = 0.5 + 1.5 * np.exp(-np.arange(41) / 8)
    _, whole = course(losses, Extent(), target)
    problem, found = course(losses, Extent(50, points=11, own=2), target)
    measure = MeasureSpec(target_loss=target)
    firsts = []
    for each in (whole, found):
        met = measure.met(each.loss_of_mean, each.accuracy_of_mean)
        firsts.append(each.copy_time[met][:1].tolist())
    assert firsts[0] == firsts[1]
    assert (np.diff(found.copy_time) > 0).all()
    assert found.copy_time[[0, -1]].tolist() == [0.0, 40.0]
    assert len(whole.copy_time) == 41
    assert 11 <= len(found.copy_time) <= 14
    own = found.copy_time[np.isfinite(found.local_loss)]
    assert own.tolist() == [16.0, 40.0]
    assert len(problem.evaluated) == len(found.copy_time) + 2


@pytest.mark.parametrize("count", [1, 2, 10, 11, 12, 41, 201])
@pytest.mark.parametrize("points", [2, 11, 40.5, np.inf])
def test_points_are_spread_evenly_and_the_last_is_among_them(
    count: int, points: float
) -> None:
    found = chosen(count, points)
    assert found[0] == 0
    assert found[-1] == count - 1
    assert len(found) <= points + 1
    assert len(found) > min(count, points) / 2
    assert len(set(np.diff(found)[:-1])) <= 1


@pytest.mark.parametrize("epochs", [1, 10, 100])
def test_a_fifth_of_a_trials_passes_is_left_to_evaluation(epochs: int) -> None:
    problem: Any = Course(np.zeros(0))
    problem.samples, problem.held = 60_000, 10_000
    measure = MeasureSpec(sample=5000)
    found = extent(measure, problem, epochs * 60_000)
    assert (found.sample, found.own, found.workers) == (5000, 2, 8)
    evaluation, training = found.points * 15_000, 3 * epochs * 60_000
    fifth = evaluation <= 0.2 * (evaluation + training) * (1 + 1e-12)
    assert fifth or found.points == LEAST


def test_what_is_small_or_known_by_a_formula_or_asked_for_is_exact() -> None:
    problem: Any = Course(np.zeros(0))
    assert extent(MeasureSpec(sample=100), problem, 1e9) == Extent()
    assert extent(MeasureSpec(sample=99), problem, 1e9) != Extent()
    assert extent(MeasureSpec(sample=0), problem, 1e9) == Extent()
    problem.held = None
    assert extent(MeasureSpec(sample=99), problem, 1e9) == Extent()

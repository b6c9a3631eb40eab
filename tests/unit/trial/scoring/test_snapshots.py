"""Snapshots: bounded memory, fine resolution, and the same times on every rank."""

import math

import numpy as np
import pytest

from dsgd_bench.spec.trial import MeasureSpec
from dsgd_bench.trace import grid
from dsgd_bench.trial.scoring.snapshots import EXTRA_BYTES, Snapshots, snapshot_capacity

STEP = 0.003


def record_run(capacity, steps, *, step=STEP, spent=0.0, loss=None, **settings):
    """Record a run whose model is its step count; return snapshots and copy count."""
    snapshots = Snapshots(np.zeros(2), capacity, **settings)
    copies = 0
    for k in range(steps + 1):
        last_loss = loss(k) if loss else math.nan
        copies += snapshots.record(np.full(2, k), k, k * step, last_loss, spent)
    return snapshots, copies


def steps_of(snapshots):
    return np.array([snapshot.steps for snapshot in snapshots.taken])


def gap_around(snapshots, step):
    steps = steps_of(snapshots)
    return steps[steps > step].min() - steps[steps <= step].max()


@pytest.mark.parametrize("capacity", [2, 3, 40])
@pytest.mark.parametrize("steps", [0, 1, 39, 41, 3000])
def test_fills_capacity_and_records_each_model_time(capacity, steps):
    snapshots, _ = record_run(capacity, steps)
    assert len(snapshots.taken) == min(capacity, steps + 1)
    assert snapshots.taken[0].time == 0.0
    for snapshot in snapshots.taken:
        assert snapshots.model(snapshot).tolist() == [snapshot.steps] * 2
        assert snapshot.time == snapshot.steps * STEP


def test_cheap_snapshots_are_last_models_before_grid_times():
    snapshots, _ = record_run(1024, 3000)
    for snapshot in snapshots.taken[:-1]:
        assert snapshot.time + STEP > grid.time_after(snapshot.time)
    steps = steps_of(snapshots)
    assert (np.diff(steps) <= 0.011 * steps[1:] + 1).all()


def test_expensive_snapshots_are_taken_once():
    snapshots, copies = record_run(1024, 3000, spent=1.0)
    assert copies == len(snapshots.taken) < 450


@pytest.mark.parametrize("step", [1e-5, STEP, 7.0])
def test_few_snapshots_resolve_early_and_late_times(step):
    snapshots, _ = record_run(40, 4000, step=step, spent=math.inf)
    assert gap_around(snapshots, 2000) <= 0.1 * 2000
    assert gap_around(snapshots, 200) <= 0.45 * 200


def test_ranks_of_different_speeds_keep_same_times():
    fast, _ = record_run(40, 4000, spent=math.inf)
    slow, _ = record_run(40, 2000, step=2 * STEP, spent=math.inf)
    common = [s for s in steps_of(fast) if np.abs(2 * steps_of(slow) - s).min() <= 1]
    assert len(common) >= 38


def test_snapshots_concentrate_near_target_loss():
    def loss(step):
        return 100 / (100 + step)

    plain, _ = record_run(40, 4000, loss=loss)
    guided, _ = record_run(40, 4000, loss=loss, target_loss=loss(400))
    assert gap_around(guided, 400) <= 0.05 * 400 < gap_around(plain, 400)


def test_known_duration_saves_copies_without_losing_snapshots():
    unknown, many = record_run(40, 4000, spent=math.inf)
    known, fewer = record_run(40, 4000, spent=math.inf, duration=4000 * STEP)
    assert steps_of(known).tolist() == steps_of(unknown).tolist()
    assert fewer < many


def test_checkpoint_restores_snapshots():
    def loss(step):
        return 100 / (100 + step)

    settings = {"spent": math.inf, "loss": loss, "target_loss": loss(130)}
    whole, _ = record_run(10, 300, **settings)
    first, _ = record_run(10, 120, **settings)
    resumed = Snapshots(np.zeros(2), 10, target_loss=loss(130))
    resumed.unpack(first.pack(), (np.arange(120) + 0.5) * STEP)
    for k in range(121, 301):
        resumed.record(np.full(2, k), k, k * STEP, loss(k), math.inf)
    assert [resumed.model(s)[0] for s in resumed.taken] == steps_of(whole).tolist()


def test_snapshot_is_independent_copy():
    snapshots, x = Snapshots(np.zeros(2), 2), np.ones(2)
    snapshots.record(x, 0, 0.0, math.nan, 0.0)
    x[:] = 9.0
    assert snapshots.model(snapshots.taken[0]).tolist() == [1.0, 1.0]


def test_only_small_models_with_target_get_extra_snapshots():
    aimed = MeasureSpec(target_loss=1.0, snapshots=10)
    assert snapshot_capacity(MeasureSpec(snapshots=10), 8) == 10
    assert snapshot_capacity(aimed, EXTRA_BYTES) == 10
    assert snapshot_capacity(aimed, EXTRA_BYTES // 100) == 100


@pytest.mark.parametrize("capacity", [4, 10, 20])
def test_checkpoint_is_not_copied_and_fits_any_capacity(capacity):
    first, _ = record_run(10, 120)
    packed = first.pack()
    assert np.shares_memory(packed["models"], first.model(first.taken[0]))
    packed["models"] = packed["models"].copy()  # as read from a file
    resumed = Snapshots(np.zeros(2), capacity)
    resumed.unpack(packed, (np.arange(120) + 0.5) * STEP)
    assert len(resumed.taken) == min(capacity, 10)
    assert np.shares_memory(packed["models"], resumed.model(resumed.taken[0]))
    for k in range(121, 301):
        resumed.record(np.full(2, k), k, k * STEP, math.nan, 0.0)
    assert resumed.taken[0].time == 0.0
    assert [resumed.model(s)[0] for s in resumed.taken] == steps_of(resumed).tolist()

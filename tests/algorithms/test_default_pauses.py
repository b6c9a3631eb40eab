"""The default checkpoint interval: it protects long trials, and disturbs no others."""

import numpy as np
import pytest
from msgspec import structs

from dsgd_bench import trace
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis.metrics.trace_metrics import may_have_paused
from dsgd_bench.analysis.verification.invariants import verify_trace
from dsgd_bench.config.defaults import with_checkpoint_interval
from dsgd_bench.errors import TraceError
from dsgd_bench.spec.memory import SnapshotBudget
from dsgd_bench.spec.trial import BudgetSpec, ComputeSpec
from dsgd_bench.trial import run as trial_run
from dsgd_bench.trial.scoring.snapshot_budget import memory_demand
from tests.algorithms.test_pauses import Killed, resume
from tests.algorithms.test_resuming import make_trial, run, run_uninterrupted

KINDS = ["allreduce", "sgp", "adpsgd", "dasgd", "odsgd"]


@pytest.fixture(autouse=True)
def _short_interval(monkeypatch):
    """The 30 steps of `make_trial` take 0.3 s."""
    monkeypatch.setattr("dsgd_bench.spec.trial.DEFAULT_CHECKPOINT_SECONDS", 0.115)
    monkeypatch.setattr("dsgd_bench.config.defaults.DEFAULT_CHECKPOINT_SECONDS", 0.115)


@pytest.fixture
def published(monkeypatch):
    """The folders in which a checkpoint was published."""
    folders, publish = [], trace.checkpoint.publish

    def record(folder):
        publish(folder)
        folders.append(folder)

    monkeypatch.setattr(trace.checkpoint, "publish", record)
    return folders


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_a_short_trial_is_unchanged(kind, tmp_path, published):
    plain = make_trial(kind, 3, budget=BudgetSpec(steps=8))
    plain = structs.replace(plain, compute=ComputeSpec("emulated", 0.005))
    trial = with_checkpoint_interval(plain)
    found = run_uninterrupted(trial, tmp_path / "default")
    expected = run_uninterrupted(plain, tmp_path / "plain")
    assert memory_demand(trial) == memory_demand(plain)
    assert not published
    assert not may_have_paused(found)
    np.testing.assert_array_equal(found["steps_done"], expected["steps_done"])
    if ALGORITHMS[kind].synchronous:
        np.testing.assert_array_equal(found["loss"], expected["loss"])


@pytest.mark.slow
@pytest.mark.parametrize("budget", [BudgetSpec(steps=30), BudgetSpec(seconds=0.3)])
@pytest.mark.parametrize("kind", KINDS)
def test_a_long_trial_pauses_and_uses_its_budget(kind, budget, tmp_path, published):
    trial = with_checkpoint_interval(make_trial(kind, 3, budget=budget))
    found = run_uninterrupted(trial, tmp_path)
    assert len(published) == 2
    assert found.interruptions == []
    assert verify_trace(found).failed == ()


@pytest.mark.slow
def test_a_killed_trial_resumes_from_its_last_pause(tmp_path, monkeypatch):
    plain = make_trial("sgp", 2)
    trial, publish = with_checkpoint_interval(plain), trace.checkpoint.publish

    def publish_and_die(folder):
        publish(folder)
        raise Killed

    with monkeypatch.context() as patch:
        patch.setattr(trace.checkpoint, "publish", publish_and_die)
        with pytest.raises(Killed):
            run(trial, tmp_path / "killed")
    resumed = resume(trial, tmp_path / "killed")
    assert len(resumed.interruptions) == 1
    whole = run_uninterrupted(plain, tmp_path / "whole")
    np.testing.assert_array_equal(resumed["loss"], whole["loss"])
    assert verify_trace(resumed).failed == ()


@pytest.mark.slow
def test_a_full_disk_fails_no_trial(tmp_path, monkeypatch, capsys, published):
    plain, write = make_trial("sgp", 2), trace.checkpoint.write

    def fail_on_rank_1(folder, rank, *args, **kwargs):
        if rank == 1:
            raise TraceError("the disk is full")
        write(folder, rank, *args, **kwargs)

    monkeypatch.setattr(trace.checkpoint, "write", fail_on_rank_1)
    found = run_uninterrupted(with_checkpoint_interval(plain), tmp_path / "full")
    whole = run_uninterrupted(plain, tmp_path / "whole")
    np.testing.assert_array_equal(found["loss"], whole["loss"])
    assert not published
    assert capsys.readouterr().err.count("the disk is full") == 1


def test_a_trial_without_spare_memory_does_not_pause(tmp_path, monkeypatch, published):
    budget = SnapshotBudget(12, 12, available_bytes=1000)
    monkeypatch.setattr(trial_run, "agree_on_budget", lambda *_: budget)
    assert run(with_checkpoint_interval(make_trial("sgp", 2)), tmp_path)
    assert not published


def test_a_trial_that_restarts_when_stopped_does_not_pause(tmp_path, published):
    assert run(with_checkpoint_interval(make_trial("sgp", 2)), tmp_path, resumes=False)
    assert not published

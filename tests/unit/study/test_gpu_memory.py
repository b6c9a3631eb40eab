"""The memory of a GPU's rank in a plan, and the check after the pilot's first run."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.memory import GIB, GPU_CAPACITY_KEY
from dsgd_bench.spec.trial import BudgetSpec, ComputeSpec, OptimizerSpec, ProblemSpec
from dsgd_bench.study import gpu_memory, plan
from dsgd_bench.trial.scoring.snapshot_budget import RankMemory, host_demand
from tests.support.studies.trials import quadratic_trial


def gpu_trial(kind, optimizer="adamw"):
    """Return a trial whose model takes 1 GiB."""
    return quadratic_trial(
        kind,
        problem=ProblemSpec("message", settings={"dimension": GIB // 4}),
        optimizer=OptimizerSpec(kind=optimizer),
        compute=ComputeSpec(device="cuda"),
        budget=BudgetSpec(steps=1000),
    )


def test_the_optimizer_takes_memory_on_the_gpu_only():
    sgd, adamw = (plan.estimate_cost(gpu_trial("dasgd", x)) for x in ("sgd", "adamw"))
    assert (sgd.gpu_memory, adamw.gpu_memory) == (6 * GIB, 8 * GIB)
    assert sgd.memory_per_rank == adamw.memory_per_rank


def test_a_host_needs_no_room_for_the_vectors_of_its_gpus():
    trial = gpu_trial("dasgd")
    sizes = RankMemory(trial, GIB, 0, 4)
    # Three models for the evaluation, two pinned ones, and three snapshots.
    budget = sizes.budget(host_demand(trial), 8 * GIB)
    assert not sizes.shortage(budget, 8 * GIB, "here")
    assert sizes.shortage(budget, 7 * GIB, "here")


def check_rows(monkeypatch, gib):
    """Check rows that need 5 and 8 GiB; return the warnings."""
    provenance = {GPU_CAPACITY_KEY: int(gib * GIB)}
    monkeypatch.setattr(
        gpu_memory.reader, "read_provenance", lambda _: (provenance, {})
    )
    first = SimpleNamespace(trial=gpu_trial("allreduce"))
    monkeypatch.setattr(gpu_memory.reader, "open_trace", lambda _: first)
    lines = []
    gpu_memory.check_rows(
        [gpu_trial("adpsgd"), gpu_trial("dasgd")], lines.append, Path()
    )
    return lines


def test_the_check_names_only_the_rows_that_do_not_fit(monkeypatch):
    assert check_rows(monkeypatch, 8) == []
    (warning,) = check_rows(monkeypatch, 7.5)
    assert "forms of DASGD (up to 8 GiB) in the 7.5 GiB" in warning
    with pytest.raises(ConfigError, match=r"vectors of DASGD \(up to 8 GiB\) in the 6"):
        check_rows(monkeypatch, 6)
    with pytest.raises(ConfigError, match=r"vectors of DASGD .* in the 5 GiB"):
        check_rows(monkeypatch, 1)  # the first run has fitted, and it needs 5 GiB

"""PyTorch optimizers and schedulers in studies."""

from unittest import mock

import numpy as np
import pytest
from msgspec import structs

from dsgd_bench import problems
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config.defaults import with_checkpoint_interval
from dsgd_bench.config.study import read_study
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.spec.failures import FailuresSpec
from dsgd_bench.spec.trial import (
    AlgorithmSpec,
    BudgetSpec,
    OptimizerSpec,
    ProblemSpec,
    ScheduleSpec,
)
from dsgd_bench.study import plan
from dsgd_bench.testing.harness import SAMPLES, run_rank
from dsgd_bench.trace import checkpoint
from dsgd_bench.trace.reader import open_trace
from dsgd_bench.trial.run import TrialRun
from tests.support.paths import ROOT

torch = pytest.importorskip("torch", reason="PyTorch is an optional extra")

from dsgd_bench.trial.pytorch import factory, trial_optimizer  # noqa: E402

SCHEDULERS = "torch.optim.lr_scheduler"
PLUGINS = """
import torch

def split(named, *, lr, ratio=1.0):
    first, *rest = (parameter for _, parameter in named)
    return [torch.optim.Muon([first], lr=lr), torch.optim.NAdam(rest, lr=ratio * lr)]

def partial(named, *, lr):
    return torch.optim.SGD(named[:1], lr=lr)

def nothing(named, *, lr):
    pass

def opaque(named, *, lr):
    return torch.optim.SGD([{"params": named, "tag": object()}], lr=lr)

def inverse(optimizer):
    return torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: 1 / (1 + step))
"""


@pytest.fixture
def study(tmp_path, monkeypatch):
    """Return a function that reads a small study with the given optimizer."""
    (tmp_path / "mine.py").write_text(PLUGINS)
    monkeypatch.chdir(tmp_path)
    problem = {"kind": "mlp", "data": "generated", "samples": 64, "features": 5}
    tables = {
        "study": {"ranks": 2, "budget": {"steps": 12}},
        "problem": problem | {"hidden": [4], "batch": 4, "dtype": "float64"},
        "algorithm": {"kind": "diloco", "every": 3},
        "compute": {"mode": "emulated", "seconds": 0.01},
    }
    return lambda optimizer: read_study(tables | {"optimizer": optimizer})


def equivalent_optimizers(allowed):
    """Yield pairs of a built-in optimizer and the same one from PyTorch."""
    options, common = {}, {"lr": 0.05}
    if allowed != "plain-sgd":
        options["weight_decay"] = 0.1
        common["schedule"] = ScheduleSpec("cosine", length=40 / SAMPLES)
    if allowed in ("any", "sgd"):
        options |= {"momentum": 0.9, "nesterov": True}
    yield (
        OptimizerSpec(**options, **common),
        OptimizerSpec("torch.optim.SGD", options=options, **common),
    )
    if allowed == "any":
        common["clip"] = 0.5
        yield (
            OptimizerSpec("adamw", weight_decay=0.01, **common),
            OptimizerSpec("torch.optim.AdamW", **common),
        )


def simulate(kind, optimizer, **options):
    options = {"settings": ALGORITHMS[kind].checked_with, **options}
    budget = BudgetSpec(steps=6)
    return World(3).run(
        lambda rank: run_rank(rank, kind, optimizer=optimizer, budget=budget, **options)
    )


@pytest.mark.parametrize("kind", ALGORITHMS)
def test_sgd_and_adamw_equal_the_built_in_ones(kind):
    for pair in equivalent_optimizers(ALGORITHMS[kind].optimizers):
        expected, actual = (simulate(kind, optimizer) for optimizer in pair)
        for first, second in zip(expected, actual, strict=True):
            np.testing.assert_allclose(second.models, first.models, rtol=0, atol=1e-12)


@pytest.mark.parametrize("kind", ["allreduce", "ssgd", "asgd", "adpsgd"])
def test_scheduler_steps_once_per_round_of_gradients(kind):
    workers = 3 - ALGORITHMS[kind].servers({}, 3)
    options = {"milestones": (2, 4), "gamma": 0.1}
    schedule = ScheduleSpec(f"{SCHEDULERS}.MultiStepLR", options=options)
    at = tuple((step * workers - 0.5) / SAMPLES for step in (2, 4))
    expected = simulate(kind, OptimizerSpec(schedule=ScheduleSpec("step", at)))
    actual = simulate(kind, OptimizerSpec("torch.optim.SGD", schedule=schedule))
    np.testing.assert_allclose(actual[0].models, expected[0].models, rtol=0, atol=1e-12)


def run_with_stops(trial, folder, *stops):
    folder.mkdir()
    for step in (*stops, 1000):
        is_due = iter([False] * step + [True] * 1000).__next__
        World(2).run(TrialRun(trial, folder, "toy", "none", {}, is_due))
    return open_trace(folder / "trace.h5")


@pytest.mark.parametrize(
    "schedule",
    [
        {"kind": "mine.py:inverse"},
        {
            "kind": f"{SCHEDULERS}.OneCycleLR",
            "options": {"max_lr": 0.1, "total_steps": 8},
        },
    ],
)
def test_stopped_trial_resumes_exactly(study, tmp_path, schedule):
    optimizer = {"kind": "mine.py:split", "options": {"ratio": 0.5}}
    [trial] = study(optimizer | {"schedule": schedule}).trials
    whole = run_with_stops(trial, tmp_path / "whole")
    resumed = run_with_stops(trial, tmp_path / "resumed", 1, 1)
    assert len(resumed.interruptions) == 2
    np.testing.assert_array_equal(resumed["loss"], whole["loss"])


def test_trial_restarts_if_the_state_cannot_be_stored(study, tmp_path, capsys):
    [trial] = study({"kind": "mine.py:opaque"}).trials
    trace = run_with_stops(trial, tmp_path / "stopped", 1)
    assert not trace.interruptions
    assert trace["steps_done"].tolist() == [12, 12]
    assert capsys.readouterr().err.count("restarts from step 0") == 1


REPLACEMENT = FailuresSpec(
    events=("4,0,down", "4,0,up"), unit="steps", stall_seconds=0.01
)


def test_newcomer_copies_the_state_of_optimizers_and_schedulers(study, tmp_path):
    optimizer = {"kind": "mine.py:split", "schedule": {"kind": "mine.py:inverse"}}
    [trial] = study(optimizer).trials
    trial = structs.replace(trial, algorithm=AlgorithmSpec("allreduce"))
    whole = run_with_stops(trial, tmp_path / "whole")
    trial = structs.replace(trial, failures=REPLACEMENT)
    reformed = run_with_stops(trial, tmp_path / "reformed")
    assert reformed["segment_joined"][0].tolist() == [0, 1]
    np.testing.assert_array_equal(reformed["loss"], whole["loss"])


@pytest.mark.parametrize(("name", "pauses"), [("split", True), ("opaque", False)])
def test_default_pauses_need_a_state_that_can_be_stored(
    study, tmp_path, monkeypatch, name, pauses
):
    for module in ("spec.trial", "config.defaults"):
        monkeypatch.setattr(f"dsgd_bench.{module}.DEFAULT_CHECKPOINT_SECONDS", 1e-9)
    [trial] = study({"kind": f"mine.py:{name}"}).trials
    trial = structs.replace(trial, algorithm=AlgorithmSpec("allreduce"))
    with mock.patch.object(checkpoint, "publish", wraps=checkpoint.publish) as publish:
        found = run_with_stops(with_checkpoint_interval(trial), tmp_path / "trial")
    assert publish.called == pauses
    assert found["steps_done"].tolist() == [12, 12]


def test_workers_do_not_reform_if_the_state_cannot_be_stored(study, tmp_path):
    [trial] = study({"kind": "mine.py:opaque"}).trials
    with pytest.raises(ConfigError, match="would lose state when the workers re-form"):
        run_with_stops(structs.replace(trial, failures=REPLACEMENT), tmp_path / "trial")


def test_muon_leaves_embeddings_and_vectors_to_adamw():
    settings = {"module": f"{ROOT}/configs/models/language.py:Language", "data": "text"}
    problem = problems.make(ProblemSpec("torch", settings=settings), 0)
    named = factory.named_parameters(problem, problem.initial())
    spec = OptimizerSpec("torch.optim.Muon")
    _, adamw = factory.build_optimizers(spec, problem, named)
    tables = [m for m in problem.module.modules() if isinstance(m, torch.nn.Embedding)]
    matrices = [p.shape for p in adamw.param_groups[0]["params"] if p.ndim == 2]
    assert matrices == [table.weight.shape for table in tables] != []
    with pytest.raises(ConfigError, match="this problem has none"):
        trial_optimizer.dry_run(spec, problems.make(ProblemSpec("quadratic"), 0))


@pytest.mark.parametrize(
    ("name", "options", "scheduler", "message"),
    [
        ("torch.optim.Adamw", {}, "", "did you mean 'AdamW'"),
        ("torch.optim.LBFGS", {}, "", "needs a closure"),
        ("torch.optim.SparseAdam", {}, "", "failed with RuntimeError"),
        ("torch.optim.Muon", {"momentun": 0.9}, "", "did you mean 'momentum'"),
        ("torch.optim.Muon", {"momentum": -1}, "", "failed with ValueError"),
        ("torch.optim.Muon", {"ns_steps": "many"}, "", "failed with TypeError"),
        ("mine.py:partial", {}, "", "parameter 1 in 0 optimizers"),
        ("mine.py:nothing", {}, "", "returns None"),
        ("torch.optim.SGD", {}, "ReduceLROnPlateau", "needs no metric"),
        ("torch.optim.SGD", {}, "StepLR", "step_size"),
    ],
)
def test_plan_rejects(study, name, options, scheduler, message):
    schedule = {"kind": f"{SCHEDULERS}.{scheduler}"} if scheduler else {}
    unusable = study({"kind": name, "options": options, "schedule": schedule})
    with pytest.raises(ConfigError, match=message):
        plan.estimate_costs(unusable)

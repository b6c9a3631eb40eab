"""The pilot of a PyTorch workload: its target, its optimizer, and its loss."""

from pathlib import Path

import numpy as np
import pytest

from dsgd_bench.config import networks, read_study
from dsgd_bench.config.rate_scaling import scale_optimizer
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study import optimizer_fit, places, problem_cache
from dsgd_bench.study.driver import Driver, Place
from dsgd_bench.study.experiments import read_experiment
from dsgd_bench.study.process_pool import SilentDisplay
from dsgd_bench.sweep import pilot
from dsgd_bench.trace import trials

pytestmark = pytest.mark.slow

WORKLOAD = """
import torch
from torch import nn

def make():
    x = torch.randn(256, 3, generator=torch.Generator().manual_seed(0))
    model = nn.Sequential(nn.Linear(3, 8), nn.LAYER(8), nn.ReLU(), nn.Linear(8, 1))
    model.register_buffer("mask", torch.ones(3))
    train = torch.utils.data.TensorDataset(x, x.sin().sum(1, keepdim=True))
    return {"model": model, "train": train, "loss": nn.MSELoss()}

def summed():
    return make() | {"loss": nn.MSELoss(reduction="sum")}

class Pair(nn.Linear):
    def forward(self, x, y):
        logits = super().forward(x)
        return logits, (logits - y).square().mean()

def pair():
    data = make()["train"]
    metric = lambda logits, y: (logits - y).square().mean()
    return {"model": Pair(3, 1), "train": data, "validation": data, "metric": metric}

def grouped(named, *, lr=0.02):
    first, *others = [parameter for _, parameter in named]
    groups = [{"params": [first]}, {"params": others, "weight_decay": 0.0}]
    return torch.optim.AdamW(groups, lr=lr, weight_decay=0.1)

class Subclass(torch.optim.Adam):
    pass
"""

WRITTEN = "optimizer.lr=0.01", "measure.target.loss=0.5"


@pytest.fixture
def study_with(tmp_path, monkeypatch):
    pytest.importorskip("torch", reason="PyTorch is not installed")
    monkeypatch.chdir(tmp_path)

    def read(*changes, layer="Identity"):
        Path("mine.py").write_text(WORKLOAD.replace("LAYER", layer))
        tables = {
            "problem": {"kind": "torch", "workload": "mine.py:make", "batch": 4},
            "study": {"ranks": 3, "reference_ranks": 3, "budget": {"steps": 24}},
            "optimizer": {"kind": "adamw"},
            "measure": {"average_window": 0.1},
            "algorithm": {"kind": ["allreduce", "sgp"]},
            "tune": {"pilot": True, "reuse": "sweep-2"},
        }
        return read_study(tables, changes)

    return read


def test_a_model_with_batch_norm_gets_a_target(study_with):
    study = networks.with_simulated_network(
        study_with("compute.mode=emulated", "compute.seconds=0.01", layer="BatchNorm1d")
    )
    with places.in_simulator(study, SilentDisplay(), processes=1) as execute:
        driver = Driver(study, Place(Path("results"), Machine(), execute))
        (calibration,) = driver.drive(pilot.calibrate(read_experiment(study)))
    label_variance = 1.3  # 3 (1 - exp(-2)) / 2
    assert 0 < calibration.reference.measure.target_loss < label_variance
    assert not trials.find(Path("results"))


@pytest.mark.parametrize(("kind", "lr"), [("adamw", 0.001), ("mine.py:grouped", 0.02)])
def test_the_search_starts_at_the_default_rate_of_the_optimizer(study_with, kind, lr):
    (reference,) = read_experiment(study_with(f"optimizer.kind={kind}")).references
    assert reference.trial.optimizer.lr == lr


@pytest.mark.parametrize(
    ("kind", "factor", "decays"),
    [
        ("mine.py:grouped", 2, [0.05, 0.0]),
        ("mine.py:Subclass", 2, [0.0]),
        ("torch.optim.RMSprop", 1, [0.0]),
    ],
)
def test_adams_family_is_that_of_the_built_optimizer(study_with, kind, factor, decays):
    from dsgd_bench.trial.pytorch import factory

    changes = f"optimizer.kind={kind}", "study.ranks=4", "algorithm.kind=sgp"
    (trial,) = optimizer_fit.with_families(study_with(*WRITTEN, *changes)).trials
    spec, problem = scale_optimizer(trial, 4), problem_cache.build_problem(trial)
    parameters = factory.named_parameters(problem, problem.initial())
    (optimizer,) = factory.build_optimizers(spec, problem, parameters)
    assert spec.lr == pytest.approx(0.01 * factor)
    assert [group["weight_decay"] for group in optimizer.param_groups] == decays


def test_the_output_may_be_logits_and_loss(study_with):
    problem = problem_cache.build_problem(
        study_with("problem.workload=mine.py:pair").trials[0]
    )
    (result,) = problem.evaluate([problem.initial()])
    assert result.metric == pytest.approx(result.loss)


def test_a_summed_loss_has_one_scale_for_every_share_of_a_batch(study_with):
    trial = study_with("problem.workload=mine.py:summed").trials[0]
    problem = problem_cache.build_problem(trial)
    x = problem.initial()
    whole, share = np.zeros_like(x), np.zeros_like(x)
    problem.gradient(x, np.zeros(4, int), whole)
    problem.gradient(x, np.zeros(7, int), share)
    np.testing.assert_allclose(share, whole, rtol=1e-5, atol=1e-6)


@pytest.mark.parametrize("slowdowns", ['["none", "1Gbit"]', '["1Gbit"]'])
def test_compression_runs_on_slow_links_without_padding(study_with, slowdowns):
    study_with()
    changes = "problem.kind=torch", "problem.workload=mine.py:make", "study.ranks=2"
    axes = 'axes.algorithms=["powersgd"]', f"axes.slowdowns={slowdowns}"
    study = read_study("sweep", [*changes, *axes, "problem.batch=4"])
    kinds = {x.algorithm.kind for x in study.trials if x.slowdown.links.bandwidth}
    assert "powersgd" in kinds
    assert not any(trial.compute.parameters for trial in study.trials)

"""Workloads that reject the batch sizes or the mode that the suite chooses."""

import numpy as np
import pytest

import dsgd_bench
from dsgd_bench import problems
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.preparation import prepare_study
from dsgd_bench.study.site import Site

pytest.importorskip("torch", reason="PyTorch is an extra, and not installed")

SOURCE = """
import torch
from torch import nn
from torch.utils.data import TensorDataset, default_collate

class Detector(nn.Linear):
    def forward(self, x, y):
        return super().forward(x).square().mean() if self.training else [{}]

def make(rule: str = "any"):
    def collate(samples):
        assert {"any": True, "even": len(samples) % 2 == 0}.get(rule, len(samples) == 4)
        return default_collate(samples)
    data = TensorDataset(torch.ones(45, 2), torch.full((45, 1), 3.0))
    if rule == "detector":
        return dict(model=Detector(2, 1), train=data)
    model = nn.Sequential(nn.BatchNorm1d(2, affine=False), nn.Linear(2, 1))
    return dict(
        model=model, train=data, validation=data, collate=collate, loss=nn.MSELoss()
    )
"""


def read_study(folder, rule):
    (folder / "mine.py").write_text(SOURCE)
    workload = f"{folder}/mine.py:make"
    tables = {
        "study": {"ranks": 2, "budget": {"steps": 2}},
        "problem": {"kind": "torch", "workload": workload, "batch": 4, "rule": rule},
        "algorithm": {"kind": ["allreduce", "allreduce-balanced"]},
    }
    return dsgd_bench.read_study(tables)


@pytest.mark.parametrize("rule", ["any", "even", "fixed"])
def test_only_accepted_sizes_are_evaluated_or_balanced(rule, tmp_path):
    study = read_study(tmp_path, rule)
    problem = problems.make_for(study.trials[0])
    problem.try_evaluation(0)
    (evaluation,) = problem.evaluate([np.zeros(3, np.float32)])
    assert evaluation.loss == evaluation.validation_loss == pytest.approx(3.0**2)

    study = prepare_study(study, Site(Machine(), "network"))
    kinds = {trial.algorithm.kind for trial in study.trials}
    assert ("allreduce-balanced" in kinds) == (rule == "any")


def test_a_model_that_fails_only_in_evaluation_mode_is_told_so(tmp_path):
    with pytest.raises(ConfigError, match="only in evaluation mode"):
        problems.make_for(read_study(tmp_path, "detector").trials[0])

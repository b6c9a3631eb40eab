"""The pilot of a PyTorch model with buffers."""

from pathlib import Path

import pytest

from dsgd_bench.config import read_study
from dsgd_bench.study.pilot.calibration import PilotSetup, calibrate
from dsgd_bench.study.pilot.runs import _takes_global_batch, list_references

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
"""


@pytest.fixture
def study_with(tmp_path, monkeypatch):
    pytest.importorskip("torch", reason="PyTorch is not installed")
    monkeypatch.chdir(tmp_path)

    def read(layer):
        Path("mine.py").write_text(WORKLOAD.replace("LAYER", layer))
        tables = {
            "problem": {"kind": "torch", "workload": "mine.py:make", "batch": 4},
            "study": {"ranks": 3, "reference_ranks": 3, "budget": {"steps": 24}},
            "optimizer": {"kind": "adamw"},
            "measure": {"average_window": 0.1},
            "algorithm": {"kind": ["allreduce", "sgp"]},
            "tune": {"pilot": True, "reuse": "sweep-2"},
        }
        return read_study(tables)

    return read


@pytest.mark.parametrize("layer", ["Identity", "BatchNorm1d"])
def test_only_a_changing_buffer_needs_a_pass_per_worker(study_with, layer):
    (reference,) = list_references(study_with(layer))
    assert _takes_global_batch(reference) == (layer == "Identity")


def test_batch_norm_and_adamw_get_a_target_and_checked_rates(study_with):
    lines = []
    setup = PilotSetup(Path("results"), announce=lines.append)
    study = calibrate(study_with("BatchNorm1d"), setup)
    assert "checking the other algorithms' learning rates" in " ".join(lines)
    assert "warning" not in " ".join(lines)
    label_variance = 1.3  # 3 (1 - exp(-2)) / 2
    assert all(0 < trial.measure.target_loss < label_variance for trial in study.trials)

"""The copies of a workload that planning and a simulated pilot hold at once."""

import shlex
from pathlib import Path

import pytest

from dsgd_bench.cli import dispatch
from dsgd_bench.problems import usage

pytestmark = pytest.mark.slow

WORKLOAD = """
import weakref

import torch

ALIVE = weakref.WeakSet()

class Model(torch.nn.Linear):
    def forward(self, x):
        open("ran", "w").close()
        return super().forward(x)

def make():
    with open("alive", "a") as log:
        print(len(ALIVE), file=log)
    x = torch.randn(64, 3, generator=torch.Generator().manual_seed(0))
    model, train = Model(3, 1), torch.utils.data.TensorDataset(x, x[:, :1])
    ALIVE.add(model)
    return {"model": model, "train": train, "loss": torch.nn.MSELoss()}
"""

SWEEP = "sweep --workload mine.py:make --batch 4 --algorithms adpsgd --slowdowns none"


@pytest.fixture(autouse=True)
def workload(tmp_path, monkeypatch):
    pytest.importorskip("torch", reason="PyTorch is not installed")
    monkeypatch.chdir(tmp_path)
    Path("mine.py").write_text(WORKLOAD)


@pytest.mark.parametrize(("limit", "runs"), [(4, True), (3, False)])
def test_plan_holds_one_model_and_runs_no_large_one(monkeypatch, limit, runs):
    monkeypatch.setattr(usage, "MAX_PLANNED_PARAMETERS", limit)  # the model has 4
    line = f"plan {SWEEP} --machine slurm-cpu --set study.ranks=2 --set study.repeats=2"
    assert dispatch.main(shlex.split(line)) == 0
    assert set(Path("alive").read_text().split()) == {"0"}
    assert Path("ran").exists() == runs

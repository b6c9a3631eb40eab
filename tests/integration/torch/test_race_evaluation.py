"""The evaluation of a workload's run in a race, on MPI."""

from pathlib import Path

import numpy as np
import pytest

import dsgd_bench as db
from dsgd_bench.trace import open_trace
from dsgd_bench.trial.scoring.evaluation_limits import COARSE_CURVE_POINTS

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_figures")]

WORKLOAD = """
import torch

def make():
    x = torch.randn(64, 3, generator=torch.Generator().manual_seed(0))
    data = torch.utils.data.TensorDataset(x, x[:, :1] + 3)
    model, loss = torch.nn.Linear(3, 1), torch.nn.MSELoss()
    return {"model": model, "train": data, "validation": data, "loss": loss}
"""


@pytest.mark.timeout(300)
def test_only_a_validation_target_validates_the_search(tmp_path, monkeypatch):
    pytest.importorskip("torch", reason="PyTorch is not installed")
    monkeypatch.chdir(tmp_path)
    Path("mine.py").write_text(WORKLOAD)
    traces = []
    for key in "loss", "validation_loss":  # they are equal, as the two sets are
        study = {
            "study": {"ranks": 1, "budget": {"steps": 80}},
            "problem": {"kind": "torch", "workload": "mine.py:make", "batch": 4},
            "optimizer": {"lr": 0.02},
            "compute": {"mode": "emulated", "seconds": 0.01},
            "algorithm": {"kind": "allreduce"},
            "measure": {"target": {key: 0.5}, "shared_sample": True},
        }
        db.run(db.read_study(study), results=key, progress=False)
        traces += map(open_trace, Path(key).glob("*/*/trace.h5"))
    skipped, whole = traces
    assert skipped.time_to_target.samples == whole.time_to_target.samples > 0
    assert np.isfinite(whole["validation_loss_of_mean"]).all()
    validated = np.isfinite(skipped["validation_loss_of_mean"])
    assert validated[-1]
    assert validated.sum() == COARSE_CURVE_POINTS < len(validated)

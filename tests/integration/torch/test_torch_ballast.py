"""A user's PyTorch model trains alike with and without ``compute.parameters``."""

import numpy as np
import pytest

from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.study.loader import read_study
from dsgd_bench.trace.reader import open_trace
from dsgd_bench.trial.run import TrialRun
from tests.support.paths import ROOT

pytest.importorskip("torch", reason="PyTorch is an optional extra")

TABLES = {
    "study": {"ranks": 2, "budget": {"steps": 5}},
    "problem": {"kind": "torch", "workload": f"{ROOT}/configs/own/my_workload.py:make"},
    "compute": {"mode": "emulated", "seconds": 0.01, "accumulation": 2},
    "measure": {"snapshots": 3},
}


@pytest.mark.parametrize("optimizer", ["adamw", "torch.optim.AdamW"])
@pytest.mark.parametrize("kind", ["allreduce-bucketed", "sgp", "odsgd-colocated"])
def test_ballast_changes_no_loss(optimizer, kind, tmp_path):
    changes = {"optimizer.kind": optimizer, "algorithm.kind": kind}
    if kind == "odsgd-colocated":
        changes["algorithm.warmup"] = 1
    losses = []
    for parameters in 0, 10_000:
        (trial,) = read_study(
            TABLES, changes | {"compute.parameters": parameters}
        ).trials
        (folder := tmp_path / str(parameters)).mkdir()
        World(2).run(TrialRun(trial, folder, "toy", "none", {}))
        losses.append(open_trace(folder / "trace.h5")["loss"])
    np.testing.assert_allclose(*losses, rtol=1e-5)

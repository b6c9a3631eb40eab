"""A workload's buffers in checkpoints."""

import numpy as np
import pytest
import torch

from dsgd_bench import open_trace
from dsgd_bench.problems.pytorch.buffers import ModuleBuffers
from dsgd_bench.study.ranks import stopping

WORKLOAD = """
import os, pathlib, torch
from torch.nn.utils.parametrizations import spectral_norm

class Model(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.layer = spectral_norm(torch.nn.Linear(4, 4))
        self.register_buffer("center", torch.zeros(4))  # it differs between the ranks
        self.register_buffer("steps", torch.tensor(0), persistent=False)
    def forward(self, x):
        if self.training and torch.is_grad_enabled():
            self.center.lerp_(x.mean(0), 0.1)
            self.steps += 1
            if self.steps == 20 and "STOP_AT_20" in os.environ:
                pathlib.Path(os.environ["STOP_AT_20"]).touch()
        return self.layer(x - self.center) * (1 + 0.01 * self.steps.item())

def make():
    x = torch.randn(64, 4) + 1
    data = torch.utils.data.TensorDataset(x, x.flip(1))
    return {"model": Model(), "train": data, "loss": torch.nn.MSELoss()}
"""

STUDY = """
study = { ranks = 2, budget = { steps = 150 } }
problem = { kind = "torch", workload = "model.py:make", batch = 4 }
algorithm = { kind = "allreduce" }
optimizer = { lr = 0.01 }
compute = { mode = "emulated", seconds = 0.01 }
"""


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("ranks_per_worker", [1, 2])
def test_a_resumed_trial_has_the_losses_of_an_uninterrupted_one(
    dsgd_bench, ranks_per_worker
):
    study = dsgd_bench.study(text=STUDY)
    (dsgd_bench.folder / "model.py").write_text(WORKLOAD)
    command = "run", study, f"--set=study.ranks_per_worker={ranks_per_worker}"
    stop = dsgd_bench.folder / "STOP"
    variables = {stopping.STOP_VARIABLE: str(stop), "STOP_AT_20": str(stop)}
    process = dsgd_bench(*command, **variables)
    assert process.returncode == 75, process.stderr
    traces = []
    for results in "results", "whole":
        process = dsgd_bench(*command, "--results", results)
        assert process.returncode == 0, process.stderr
        (path,) = (dsgd_bench.folder / results).glob("*/*/trace.h5")
        traces.append(open_trace(path))
    resumed, whole = traces
    assert (len(resumed.interruptions), len(whole.interruptions)) == (1, 0)
    np.testing.assert_array_equal(resumed["loss"], whole["loss"])


def test_buffers_of_any_type_name_and_size_are_restored():
    def build():
        module = torch.nn.Module()
        module.register_buffer("a/b", torch.zeros(2, 3, dtype=torch.bfloat16).T)
        module.register_buffer("rare", torch.tensor(False))
        module.register_buffer("grown", torch.zeros(0))
        module.register_buffer("cache", torch.zeros(1), persistent=False)
        buffers = ModuleBuffers(module)
        buffers.classify(lambda _: module.get_buffer("a/b").add_(1))
        return module, buffers

    (trained, source), (fresh, target) = build(), build()
    trained.get_buffer("a/b")[1, 0] = 7
    trained.rare, trained.grown = torch.tensor(True), torch.arange(5.0)
    trained.cache += 1
    saved = source.export("0 ")
    assert not any("/" in name for name in saved)
    target.restore(saved, "0 ")
    torch.testing.assert_close(fresh.state_dict(), trained.state_dict())
    assert not fresh.cache.any()

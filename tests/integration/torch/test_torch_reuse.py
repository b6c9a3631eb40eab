"""Reuse of a workload's trials after edits of its optimizer and of its data."""

import shutil
from pathlib import Path

import h5py
import numpy as np
import pytest
import torch

import dsgd_bench as db
from dsgd_bench.plugins.held_data import summarize
from dsgd_bench.study.reuse import workloads

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("project")]

WORKLOAD = """
import os
import h5py
import torch

class Cached:
    def __init__(self):
        with h5py.File("data.h5") as file:
            self.rows = list(torch.tensor(file["x"][:]))
        self.cache = {}
    def __len__(self):
        return len(self.rows)
    def __getitem__(self, index):
        return self.cache.setdefault(index, (self.rows[index], self.rows[index][:1]))

def make():
    model = torch.nn.Linear(3, 1)
    return {"model": model, "train": Cached(), "loss": torch.nn.MSELoss()}

class Damped(torch.optim.SGD):
    def step(self):
        for parameter in self.param_groups[0]["params"]:
            parameter.data -= float(os.environ["DAMPING"]) * 0.01 * parameter.grad

def optimizer(named, *, lr=0.01):
    with open("decay.txt") as file:
        decay = float(file.read()) + float(os.environ["DECAY"])
    return Damped([parameter for _, parameter in named], lr=lr, weight_decay=decay)
"""

STUDY = {
    "study": {"ranks": 1, "budget": {"steps": 2}},
    "problem": {"kind": "torch", "workload": "train.py:make", "batch": 4},
    "optimizer": {"kind": "train.py:optimizer", "lr": 0.01},
    "algorithm": {"kind": "allreduce"},
    "compute": {"mode": "emulated", "seconds": 0.001},
}


def write_data(cell):
    x = np.random.default_rng(0).normal(size=(1000, 3)).astype(np.float32)
    x[333, 2] = cell
    with h5py.File("data.h5", "w") as file:
        file["x"] = x


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DECAY", "0")
    monkeypatch.setenv("DAMPING", "1")
    # The second build then needs no new interpreter.
    monkeypatch.setattr(
        workloads, "environment", type("Rank", (), {"is_rank": lambda: True})
    )
    Path("train.py").write_text(WORKLOAD)
    Path("decay.txt").write_text("0")
    write_data(0)


def test_each_edit_repeats_the_trial_and_is_named(monkeypatch, capsys):
    def explain(**changes):
        db.simulate(db.read_study(STUDY, changes), progress=False)
        lines = capsys.readouterr().err.splitlines()
        return [
            x.partition("because ")[2].partition(";")[0] for x in lines if "stale" in x
        ]

    assert explain() == explain() == explain(**{"problem.batch": 64}) == []
    shutil.rmtree("results")
    explain()
    Path("decay.txt").write_text("1e-6")
    assert explain() == ["decay.txt has changed"]
    monkeypatch.setenv("DECAY", "1e-6")
    assert explain() == ["the optimizer's weight_decay has changed"]
    monkeypatch.setenv("DAMPING", "0.5")
    assert explain() == ["the optimizer takes other steps"]
    write_data(1)
    assert explain() == ["data.h5 has changed"]


@pytest.mark.parametrize(
    "convert",
    [
        torch.Tensor.bfloat16,
        torch.Tensor.to_sparse,
        torch.Tensor.share_memory_,
        lambda x: [(row, 0) for row in x],
        lambda x: [row[: 2 + k % 2] for k, row in enumerate(x)],
    ],
)
def test_every_kind_of_tensor_is_summarized(convert):
    x, edited = torch.ones(100, 3), torch.ones(100, 3)
    edited[77, 1] = 2
    first, second = (summarize({"x": convert(y)}).parts["x"] for y in (x, edited))
    assert not first.matches(second)


def test_a_mapped_tensor_counts_by_its_file():
    torch.save(torch.ones(100, 3), "x.pt")
    held = summarize({"x": torch.load("x.pt", mmap=True)})
    assert (held.parts, held.files) == ({}, {Path("x.pt").resolve()})

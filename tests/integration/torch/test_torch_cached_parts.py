"""Parts of a model that a user's function keeps from one trial to the next."""

import pytest

from dsgd_bench import problems
from dsgd_bench.config import read_study
from dsgd_bench.errors import ConfigError

pytest.importorskip("torch", reason="PyTorch is an extra")

CODE = """
import copy

import torch
from torch import nn

CACHED = nn.Linear(64, 4)

def tied():
    layer = nn.Linear(64, 4)
    layer.bias = CACHED.bias
    return layer

def module():
    return nn.Sequential(nn.Flatten(), {part}, nn.Linear(4, 10))

def workload():
    train = torch.utils.data.TensorDataset(torch.randn(8, 64), torch.arange(8))
    return dict(model=module(), train=train, loss=nn.CrossEntropyLoss())
"""


def build_twice(folder, key, part):
    path = folder / "net.py"
    path.write_text(f"# {key}{CODE.format(part=part)}")
    problem = {"kind": "torch", key: f"{path}:{key}", "batch": 2}
    tables = {
        "study": {"ranks": 1, "budget": {"steps": 1}},
        "problem": problem | ({"data": "digits"} if key == "module" else {}),
        "algorithm": {"kind": "allreduce"},
    }
    (trial,) = read_study(tables).trials
    return [problems.make_for(trial) for _ in range(2)]


@pytest.mark.parametrize("key", ["module", "workload"])
@pytest.mark.parametrize("part", ["CACHED", "copy.copy(CACHED)", "tied()"])
def test_trainable_weights_cannot_outlive_a_trial(tmp_path, key, part):
    with pytest.raises(ConfigError, match=r"same parameter 1\..*deepcopy"):
        build_twice(tmp_path, key, part)


@pytest.mark.parametrize("key", ["module", "workload"])
@pytest.mark.parametrize(
    "part", ["CACHED.requires_grad_(False)", "copy.deepcopy(CACHED)"]
)
def test_a_frozen_or_copied_part_is_accepted(tmp_path, key, part):
    first, second = build_twice(tmp_path, key, part)
    assert (first.initial() == second.initial()).all()

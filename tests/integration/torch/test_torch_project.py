"""The functions of a PyTorch project run with its modules, and errors name them."""

from pathlib import Path

import pytest

import dsgd_bench as db
from dsgd_bench import problems
from dsgd_bench.errors import ConfigError

torch = pytest.importorskip("torch", reason="PyTorch is an extra, and not installed")

TRAIN = """
import importlib, torch
from dsgd_bench.pytorch import Workload

def make():
    data = torch.utils.data.TensorDataset(torch.ones(8, 2), torch.ones(8, 1))
    model = importlib.import_module("parts").Net(2, 1)
    return Workload(model=model, train=data, loss=torch.nn.functional.mse_loss)

def optimizer(named_parameters, *, lr):
    return importlib.import_module("parts").Descent(named_parameters, lr=lr)

def schedule(optimizer):
    return importlib.import_module("parts").Constant(optimizer)
"""

PARTS = """import torch
class Descent(torch.optim.SGD): pass
class Constant(torch.optim.lr_scheduler.ConstantLR): pass
class Net(torch.nn.Linear):
    def forward(self, x):
        return x @ self.{}.T + self.bias
"""


def read_trial(folder: Path, attribute: str):
    (folder / "train.py").write_text(TRAIN)
    (folder / "parts.py").write_text(PARTS.format(attribute))
    file = folder / "train.py"
    tables = {
        "study": {"ranks": 1, "budget": {"steps": 2}},
        "problem": {"kind": "torch", "workload": f"{file}:make", "batch": 2},
        "optimizer": {
            "kind": f"{file}:optimizer",
            "lr": 0.1,
            "schedule": {"kind": f"{file}:schedule"},
        },
        "algorithm": {"kind": "allreduce"},
    }
    return db.read_study(tables).trials[0]


@pytest.mark.slow
def test_an_optimizer_and_a_schedule_find_modules_by_name(tmp_path):
    from dsgd_bench.trial.pytorch import factory

    trial = read_trial(tmp_path, "weight")
    problem = problems.make_for(trial)
    parameters = factory.named_parameters(problem, problem.initial())
    (optimizer,) = factory.build_optimizers(trial.optimizer, problem, parameters)
    scheduler = factory.build_scheduler(trial.optimizer.schedule, optimizer)
    assert type(optimizer).__name__ == "Descent"
    assert type(scheduler).__name__ == "Constant"


def test_an_error_in_forward_names_the_module_and_line(tmp_path):
    with pytest.raises(ConfigError, match=r"fails at parts\.py, line 6 while calling"):
        problems.make_for(read_trial(tmp_path, "wieght"))

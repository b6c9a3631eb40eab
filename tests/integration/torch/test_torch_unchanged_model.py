"""A trial keeps what a script has put on its model: attributes and compilation."""

from pathlib import Path

import numpy as np
import pytest

from dsgd_bench import problems
from dsgd_bench.plugins import loader
from dsgd_bench.problems.usage import Usage
from dsgd_bench.spec.trial import OptimizerSpec, ProblemSpec

torch = pytest.importorskip("torch", reason="PyTorch is not installed")

WORKLOAD = """
import torch

def make():
    model = torch.nn.Sequential(torch.nn.Linear(3, 1))
    model[0].bias.is_exempt = True
    x = torch.randn(64, 3)
    train = torch.utils.data.TensorDataset(x, x[:, :1])
    return {"model": model, "train": train, "loss": torch.nn.MSELoss()}

def make_compiled():
    workload, graphs = make(), []
    backend = lambda graph, _: graphs.append(graph) or graph
    workload["model"].compile(backend=backend, dynamic=False)
    workload["model"].forward = lambda x: 2 * workload["model"][0](x)
    workload["model"].graphs = graphs
    return workload

def sgd(named_parameters, *, lr):
    groups = [
        {"params": [p], "weight_decay": 0.0 if hasattr(p, "is_exempt") else 0.5}
        for _, p in named_parameters
    ]
    return torch.optim.SGD(groups, lr=lr)
"""


@pytest.fixture
def build(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("mine.py").write_text(WORKLOAD)
    return lambda name: problems.make(
        ProblemSpec("torch", batch=16, settings={"workload": f"mine.py:{name}"}),
        seed=0,
        usage=Usage(batch=16),
    )


def test_an_optimizer_function_sees_the_attributes_of_parameters(build):
    from dsgd_bench.trial.pytorch import factory

    problem = build("make")
    parameters = factory.named_parameters(problem, problem.initial())
    spec = OptimizerSpec(kind=loader.pin("mine.py:sgd"))
    (sgd,) = factory.build_optimizers(spec, problem, parameters)
    assert [group["weight_decay"] for group in sgd.param_groups] == [0.5, 0.0]


@pytest.mark.slow
def test_only_the_training_batch_is_compiled(build):
    problem = build("make_compiled")
    assert problem.least_batch() == 1
    assert not problem.module.graphs
    x = problem.initial()
    problem.gradient(x, np.arange(16), np.zeros_like(x))
    assert len(problem.module.graphs) == 1

"""Arguments of users' code that have the name of a setting for data files."""

import json
from pathlib import Path

import pytest

import dsgd_bench as db
from dsgd_bench import problems
from dsgd_bench.config.identity import non_default_values
from dsgd_bench.problems.datafiles import of_problem

pytest.importorskip("torch", reason="PyTorch is an extra, and not installed here")

SOURCE = """
import json
from pathlib import Path

import torch

from dsgd_bench.problems.quadratic import Quadratic
from dsgd_bench.pytorch import Workload


def record(*values):
    Path("received.json").write_text(json.dumps(values))


def module(shape, classes, separator="+", decimal=1, header="a", categorical=False):
    record(separator, decimal, header, categorical)
    return plain(shape, classes)


def plain(shape, classes):
    return torch.nn.Linear(shape[0], classes)


def workload(separator="+", decimal=1, header="a", categorical=False):
    record(separator, decimal, header, categorical)
    data = torch.utils.data.TensorDataset(torch.rand(64, 2), torch.rand(64, 1))
    return Workload(model=plain([2], 1), train=data, loss=torch.nn.MSELoss())


class Plugin(Quadratic):
    def __init__(
        self, *, separator="+", decimal=1, header="a", categorical=False, seed, dtype
    ):
        record(separator, decimal, header, categorical)
        super().__init__(seed=seed, dtype=dtype)
"""

ARGUMENTS = {"separator": "[SEP]", "decimal": 3, "header": "auto", "categorical": True}
MODULE = {"kind": "torch", "module": "mine.py:module"}


@pytest.fixture(autouse=True)
def inputs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("mine.py").write_text(SOURCE)
    rows = (f"{k % 11},{k % 7},{k % 2}\n" for k in range(200))
    Path("table.csv").write_text("a,b,y\n" + "".join(rows))


def spec_of(problem):
    tables = {
        "study": {"ranks": 2, "repeats": 1, "budget": {"steps": 2}},
        "problem": problem,
        "algorithm": {"kind": "allreduce"},
    }
    return db.read_study(tables).trials[0].problem


def received(spec):
    of_problem.describe(spec)
    problems.make(spec, 0)
    return json.loads(Path("received.json").read_text())


@pytest.mark.parametrize(
    "problem",
    [
        MODULE,
        MODULE | {"file": "table.csv"},
        {"kind": "torch", "workload": "mine.py:workload"},
        {"kind": "mine.py:Plugin"},
    ],
    ids=["module", "module with a file", "workload", "plug-in"],
)
def test_the_arguments_reach_the_users_code_and_the_trial_id(problem):
    spec = spec_of(problem | ARGUMENTS)
    assert received(spec) == list(ARGUMENTS.values())
    assert ARGUMENTS.items() <= non_default_values(spec).items()


def test_a_module_keeps_its_own_defaults():
    spec = spec_of(MODULE)
    assert received(spec) == ["+", 1, "a", False]
    assert spec.settings.keys().isdisjoint(ARGUMENTS)


def test_the_settings_apply_to_the_file_if_the_module_has_no_such_argument():
    table = {"module": "mine.py:plain", "file": "table.csv", "categorical": ["b"]}
    assert problems.make(spec_of(MODULE | table), 0).shapes[0] == (2, 1 + 7)

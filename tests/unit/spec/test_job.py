"""The job file."""

import json

import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import AlgorithmSpec, BudgetSpec, ProblemSpec, Trial


def test_round_trip_stores_the_released_names(tmp_path):
    trial = Trial(
        ranks=2,
        algorithm=AlgorithmSpec("sgp-compressed", {"codec": "topk", "density": 0.1}),
        problem=ProblemSpec("quadratic"),
        budget=BudgetSpec(steps=3),
    )
    job, path = Job("study", trial, Machine()), tmp_path / "job.json"
    job.write(path)
    assert Job.read(path) == job
    assert json.loads(path.read_text())["trial"]["algorithm"] == {
        "kind": "sgp-coded",
        "settings": {"codec": "top", "share": 0.1},
        "rule": 1,
    }


def test_rejects_other_json(tmp_path):
    (tmp_path / "job.json").write_text("{}")
    with pytest.raises(ConfigError, match="not a valid dsgd-bench job file"):
        Job.read(tmp_path / "job.json")

"""Changes of a user's problem that its trial ids do not cover."""

from pathlib import Path

import pytest

import dsgd_bench as db
from dsgd_bench.analysis.decision.result import Outcome
from dsgd_bench.errors import ConfigError
from dsgd_bench.study import plugin_checks

pytestmark = pytest.mark.slow

PROBLEM = """
import importlib
from pathlib import Path
class Bowl:
    samples = 8
    def __init__(self):
        self.dimension, self.center = map(int, Path("config.txt").read_text().split())
    def gradient(self, x, indices, out):
        {}
        out[:] = x - self.center
        return float(out @ out)
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(plugin_checks, "_fingerprints_in_new_process", lambda _: [])
    Path("bowl.py").write_text(PROBLEM.format(f"# {tmp_path}"))


def simulate(kind, config):
    Path("config.txt").write_text(config)
    tables = {
        "study": {"ranks": 2, "budget": {"steps": 8}},
        "problem": {"kind": "bowl.py:Bowl", "batch": 2},
        "algorithm": {"kind": kind},
        "optimizer": {"lr": 0.5},
        "measure": {"target": {"loss": 0.1}},
        "compute": {"mode": "emulated", "seconds": 0.001},
    }
    db.simulate(tables, progress=False)
    return db.load("results/study")


@pytest.mark.parametrize(("config", "differ"), [("2 1", False), ("2 2", True)])
def test_two_commands_on_different_samples_are_not_ranked(config, differ):
    simulate("allreduce", "2 1")
    results = simulate("sgp", config)
    (verdict,) = results.verdicts
    assert (verdict.result.outcome is Outcome.UNRELIABLE) == differ
    assert any("different samples" in text for text in results.warnings) == differ


def test_a_trial_is_not_reused_for_a_model_of_another_size():
    simulate("allreduce", "2 1")
    with pytest.raises(ConfigError, match="has 3 parameters, but 2 in the trials"):
        simulate("allreduce", "3 1")


def test_a_module_that_loads_during_the_training_is_named():
    Path("bowl.py").write_text(PROBLEM.format("importlib.import_module('late')"))
    Path("late.py").write_text("VALUE = 1")
    warnings = simulate("allreduce", "2 1").warnings
    assert any(text.startswith("An edit of late will not") for text in warnings)

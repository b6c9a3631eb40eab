"""Changes of a user's problem that its trial ids do not cover."""

from pathlib import Path

import pytest

import dsgd_bench as db
from dsgd_bench.analysis.decision.result import Outcome
from dsgd_bench.study import plugin_checks
from dsgd_bench.study.reuse import rule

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


def simulate(kind, config, steps=8):
    Path("config.txt").write_text(config)
    tables = {
        "study": {"ranks": 2, "budget": {"steps": steps}},
        "problem": {"kind": "bowl.py:Bowl", "batch": 2},
        "algorithm": {"kind": kind},
        "optimizer": {"lr": 0.5},
        "measure": {"target": {"loss": 0.1}},
        "compute": {"mode": "emulated", "seconds": 0.001},
    }
    db.simulate(tables, progress=False)
    return db.load("results/study")


def test_runs_on_different_samples_are_not_ranked(monkeypatch):
    monkeypatch.setattr(rule, "find_change", lambda *_: "")  # as within one command
    simulate("allreduce", "2 1")
    results = simulate("sgp", "2 2")
    (verdict,) = results.verdicts
    assert verdict.result.outcome is Outcome.UNRELIABLE
    assert any("different samples" in text for text in results.warnings)


def test_an_edit_of_a_module_that_loads_during_the_training_is_noticed(capsys):
    load = "self.calls > 40 and importlib.import_module('late'); self.calls += 1"
    text = PROBLEM.format(load).replace("samples = 8", "samples, calls = 8, 0")
    Path("bowl.py").write_text(text)
    Path("late.py").write_text("VALUE = 1")
    simulate("allreduce", "2 1", steps=30)
    Path("late.py").write_text("VALUE = 22")
    simulate("allreduce", "2 1", steps=30)
    assert "because late.py has changed" in capsys.readouterr().err

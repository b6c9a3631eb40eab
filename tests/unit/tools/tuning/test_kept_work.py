"""A search loses no work, and its study counts as tuned only while that is true."""

import re
from types import SimpleNamespace

import numpy as np
import pytest

from dsgd_bench import problems
from dsgd_bench.cli import dispatch
from dsgd_bench.config import read_study, tuned
from dsgd_bench.errors import ConfigError
from dsgd_bench.io import user_text
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study import plan, runner
from dsgd_bench.tools.tuning.backends import SimulatorBackend
from dsgd_bench.tools.tuning.tasks import search_tasks
from tests.support.studies.tuning_studies import (
    STUDY_TEXT,
    make_study,
    read_back,
    synthetic_run,
    tune,
)

STRICT_PROBLEM = """
import math

class Strict:
    samples, dimension = 64, 1

    def gradient(self, x, indices, out):
        if 5 in indices:
            raise ValueError("sample 5 is NaN")
        out[:] = math.exp(x[0])
        return self.evaluate(x)

    def evaluate(self, x):
        return {0.0: 1.0}[0.0 if x[0] > 9 else float(x[0])] * math.exp(x[0])
"""


@pytest.fixture
def tune_on_mpi(runs, tmp_path, monkeypatch):
    """Tune in the simulator; return a function that tunes again on mock ranks."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "study.toml").write_text(STUDY_TEXT)
    command = ["tune", "study.toml", "-j", "1", "--out", "tuned.toml"]
    assert dispatch.main(command) == 0

    def again(*options, **outcome):
        fields = {"finished": 0, "skipped": [], "failed": [], "locked": 0} | outcome
        monkeypatch.setattr(plan, "check", lambda *_: None)
        monkeypatch.setattr(runner, "run_study", lambda *_: SimpleNamespace(**fields))
        return dispatch.main([*command, "--set", "tune.backend=mpi", *options])

    return again


@pytest.mark.parametrize("outcome", [{}, {"locked": 1}])
@pytest.mark.parametrize("options", [(), ("--set", "tune.target_at=0.5")])
def test_a_stopped_search_writes_nothing(tune_on_mpi, tmp_path, outcome, options):
    before = (tmp_path / "tuned.toml").read_text()
    assert tune_on_mpi(*options, **outcome) == 75
    assert (tmp_path / "tuned.toml").read_text() == before


def test_failed_searches_keep_the_earlier_study(tune_on_mpi, tmp_path):
    before = (tmp_path / "tuned.toml").read_text()
    for _ in range(2):
        assert tune_on_mpi(failed=[(None, "a node is down")]) == 1
        assert (tmp_path / "tuned-previous.toml").read_text() == before


@pytest.mark.parametrize("error", [ValueError, RuntimeError, AssertionError])
def test_a_first_trial_that_raises_does_not_end_a_search(tmp_path, monkeypatch, error):
    def run(_backend, trial, limit):
        if trial.optimizer.lr > 0.9:
            raise error("NaN")
        return synthetic_run(trial, limit)

    monkeypatch.setattr(SimulatorBackend, "run", run)
    (outcome,) = tune(make_study(optimizer={"lr": 1.6}), tmp_path).outcomes
    assert outcome.trial.optimizer.lr < 0.9
    assert f"count as diverged ({error.__name__}: NaN)" in outcome.warning


def test_only_an_exception_that_the_model_causes_is_divergence(tmp_path):
    (tmp_path / "strict.py").write_text(STRICT_PROBLEM)
    study = make_study()
    tables = study.tables | {"problem": {"kind": f"{tmp_path}/strict.py:Strict"}}
    problem = problems.make(read_study(tables).trials[0].problem, 0)

    def gradient(value, sample=0):
        x = np.full(1, value, np.float32)
        return problem.gradient(x, np.array([sample]), out), problem.evaluate([x])[0]

    out = problem.initial()
    for value in (np.nan, 1e4):
        loss, evaluation = gradient(value)
        assert np.isnan([loss, out[0], evaluation.loss]).all()
    with pytest.raises(KeyError):
        gradient(1.0)
    with pytest.raises(ValueError, match="sample 5"):
        gradient(1e4, 5)


def test_new_data_end_the_tuned_label(runs, tmp_path, capsys):
    def write(seed):
        x = np.random.default_rng(seed).random((80, 2))
        np.save(tmp_path / "data.npy", np.column_stack([x, x[:, 0] > 0.5]))

    def is_tuned(text):
        trials = read_back(text, tmp_path).trials
        return all(t.tuning for t in trials), capsys.readouterr().err

    write(0)
    problem = {"kind": "softmax", "file": str(tmp_path / "data.npy"), "batch": 4}
    study = read_study(make_study().tables | {"problem": problem})
    text = tune(study, tmp_path).text
    assert is_tuned(text) == (True, "")
    assert is_tuned(re.sub(r"\ninputs = .*", "", text)) == (True, "")
    write(1)
    changed = is_tuned(text)
    assert not changed[0]
    assert "data.npy changed after the search" in changed[1]


@pytest.mark.parametrize("in_files", [True, False])
def test_a_large_tuned_study_can_be_read(runs, tmp_path, monkeypatch, in_files):
    speeds = [[f"{k}.0,0,{n}.0" for k in range(200 + in_files)] for n in (2, 3)]
    for n, rows in enumerate(speeds if in_files else []):
        speeds[n] = str(tmp_path / f"{n}.csv")
        (tmp_path / f"{n}.csv").write_text("\n".join(["seconds,rank,factor", *rows]))
    study = make_study(slowdown={"kind": "recorded", "speeds": speeds})
    monkeypatch.setattr(user_text, "MAX_FILE_BYTES", 5000)
    monkeypatch.setitem(user_text.read.__kwdefaults__, "limit", 5000)
    text = tune(study, tmp_path).text
    assert (len(text) <= 5000) == in_files
    trials = read_back(text, tmp_path).trials
    assert all(trial.tuning for trial in trials)
    assert {t.slowdown for t in trials} == {t.slowdown for t in study.trials}


def test_a_study_that_is_too_large_is_not_searched(runs, tmp_path, monkeypatch):
    monkeypatch.setattr(tuned, "MAX_TUNED_BYTES", 1000)
    with pytest.raises(ConfigError, match="split the study"):
        tune(make_study(), tmp_path)
    assert not runs


def test_listing_searches_takes_linear_work(monkeypatch):
    def work(conditions):
        slowdown = {"kind": "constant", "factor": list(range(2, 2 + conditions))}
        study, calls, flat = make_study(slowdown=slowdown), [], Trial.flat
        with monkeypatch.context() as patch:
            patch.setattr(Trial, "flat", lambda self: calls.append(0) or flat(self))
            search_tasks(study, tuned.tune_options(study.tables))
        return len(calls)

    assert work(20) <= 2 * work(10)


def test_reading_a_tuned_study_builds_each_trial_once(runs, tmp_path, monkeypatch):
    slowdown = {"kind": "constant", "factor": [2, 3, 4]}
    text = tune(make_study(study={"ranks": [2, 3]}, slowdown=slowdown), tmp_path).text
    built, includes = [], tuned.Scope.includes
    monkeypatch.setattr(
        tuned.Scope, "includes", lambda *pair: built.append(0) or includes(*pair)
    )
    assert len(read_back(text, tmp_path).trials) == 2 * len(built) == 12

"""Tuning of whole studies: equal effort, resuming, relative targets and backends."""

import pytest

from dsgd_bench.config import read_study
from dsgd_bench.config.cluster import Cluster
from dsgd_bench.errors import ConfigError
from dsgd_bench.tools.tuning import backends
from dsgd_bench.tools.tuning.backends import SimulatorBackend
from dsgd_bench.tools.tuning.search import LR, RunResult
from dsgd_bench.tools.tuning.study_tuning import LOGS, REPEATS
from tests.support.studies.tuning_studies import (
    BEST_LR,
    make_study,
    read_back,
    study_tables,
    tune,
    write_plugin,
)

THREE = {"kind": ["allreduce", "diloco", "adpsgd"]}
ONLY_LR = {"fixed": ["optimizer.momentum"]}


def test_every_algorithm_gets_the_same_trials_with_its_default_first(tmp_path, runs):
    study = make_study(algorithm=THREE, tune={"trials": 9})
    assert [o.record.trials for o in tune(study, tmp_path).outcomes] == [9, 9, 9]
    for default in study.trials:
        settings = [
            (trial.optimizer, repr(trial.algorithm))
            for trial in runs
            if trial.algorithm.kind == default.algorithm.kind
        ]
        assert settings[0] == (default.optimizer, repr(default.algorithm))
        assert len(set(settings)) == 9


@pytest.mark.usefixtures("runs")
def test_each_condition_gets_its_own_settings(tmp_path):
    slowdown = {"kind": "constant", "ranks": [0], "factor": [1, 16]}
    algorithm = {"kind": "allreduce-balanced"}
    study = make_study(algorithm=algorithm, slowdown=slowdown, tune=ONLY_LR)
    text = tune(study, tmp_path).text
    trials = read_back(text, tmp_path).trials
    chosen = {trial.slowdown.factor: trial.optimizer.lr for trial in trials}
    assert chosen == {1: BEST_LR, 16: BEST_LR / 16}


@pytest.mark.usefixtures("runs")
def test_study_without_repeats_gets_enough_for_significance(tmp_path):
    tables = study_tables()
    del tables["study"]["repeats"]
    text = tune(read_study(tables), tmp_path).text
    assert len(read_back(text, tmp_path).trials) == REPEATS


def test_resumes_from_a_log_with_a_torn_line(tmp_path, runs):
    study = make_study(algorithm=THREE)
    text = tune(study, tmp_path).text
    log = min((tmp_path / LOGS).glob("*/*.jsonl"))
    lines = log.read_text().splitlines(keepends=True)
    log.write_text("".join(lines[:3]) + lines[3][:30])
    runs.clear()
    assert tune(study, tmp_path).text == text
    assert len(runs) == len(lines) - 3


def test_relative_target_is_reached_by_allreduce_on_every_seed(tmp_path, runs):
    slowdown = {"kind": "constant", "ranks": [0], "factor": 4}
    options = ONLY_LR | {"target_at": 0.25}
    measure = {"target": {"accuracy": 0.9}}
    problem = {"kind": "softmax", "batch": [2, 4]}
    tables = study_tables(algorithm={"kind": "dpsgd"}, slowdown=slowdown, tune=options)
    study = read_study(tables | {"measure": measure, "problem": problem})
    tuned = read_back(tune(study, tmp_path).text, tmp_path)
    reference = [trial for trial in runs if not trial.measure.has_target]
    assert {
        (t.algorithm.kind, t.budget.steps, t.slowdown.factor, t.optimizer.momentum)
        for t in reference
    } == {("allreduce", 5, 1, 0)}
    targets = {(t.measure.target_loss, t.measure.target_accuracy) for t in tuned.trials}
    assert targets == {(1.15, None)}  # 1 + 1/7, rounded up
    assert all(trial.tuning for trial in tuned.trials)
    assert "target_at" not in tuned.tables["tune"]


def test_study_without_a_target_gets_one_at_half_the_budget(tmp_path, runs):
    text = tune(make_study(measure=None), tmp_path).text
    assert runs[0].budget.steps == 10
    assert read_back(text, tmp_path).trials[0].measure.has_target


def test_no_relative_target_if_allreduce_diverges(tmp_path, monkeypatch):
    monkeypatch.setattr(SimulatorBackend, "run", lambda *_: RunResult(None, None, True))
    with pytest.raises(ConfigError, match=r"no target can be derived .*diverges"):
        tune(make_study(measure=None), tmp_path)


@pytest.mark.parametrize(
    ("tables", "setup", "message"),
    [
        ({"measure": None, "problem": {"dimension": [2, 3]}}, {}, "sweeps its problem"),
        ({"network": {}, "tune": {"backend": "mpi"}}, {}, r"or tune\.backend"),
        ({"network": {}}, {"cluster": Cluster("ethernet-25")}, "omit the profile"),
        (
            {},
            {"cluster": Cluster("ethernet-26")},
            "neither a file nor a network preset",
        ),
        ({"tune": {"ranges": {LR: [2, 1]}}}, {}, "study: tune.ranges.optimizer.lr"),
    ],
)
def test_rejects_before_any_run(tmp_path, runs, tables, setup, message):
    with pytest.raises(ConfigError, match=message):
        tune(make_study(**tables), tmp_path, **setup)
    assert runs == []


def test_gradient_time_is_measured_once_and_stays_out_of_the_study(
    tmp_path, runs, monkeypatch
):
    study = make_study(compute=None)
    text = tune(study, tmp_path).text
    assert {trial.compute.mode for trial in runs} == {"emulated"}
    trial = read_back(text, tmp_path).trials[0]
    assert (trial.compute.mode, trial.network) == ("measured", None)
    assert trial.tuning is not None
    monkeypatch.delattr(backends, "gradient_seconds")
    assert tune(study, tmp_path).text == text


@pytest.mark.parametrize("compute", [None, {"mode": "emulated", "seconds": 0.01}])
def test_problem_plugin_that_raises_gives_a_message(tmp_path, compute):
    (tmp_path / "bad.py").write_text(
        "class Bad:\n"
        "    samples, dimension = 512, 2\n"
        "    def gradient(self, x, indices, out):\n"
        "        raise RuntimeError('broken')\n"
    )
    tables = study_tables(compute=compute)
    study = read_study(tables | {"problem": {"kind": f"{tmp_path}/bad.py:Bad"}})
    with pytest.raises(ConfigError, match="broken"):
        tune(study, tmp_path)


def test_search_uses_the_given_network(tmp_path, runs):
    tune(make_study(), tmp_path, cluster=Cluster("infiniband-100"))
    assert {trial.network.name for trial in runs} == {"infiniband-100"}


@pytest.mark.slow
def test_result_does_not_depend_on_the_number_of_processes(tmp_path):
    kinds = ["allreduce", "adpsgd", write_plugin(tmp_path)]
    study = make_study(algorithm={"kind": kinds}, problem={"spread": 0.1})
    one, two = (tune(study, tmp_path / str(jobs), jobs=jobs) for jobs in (1, 2))
    assert all(outcome.record for outcome in two.outcomes)
    assert one.text == two.text


@pytest.mark.slow
@pytest.mark.parametrize("shift", [1, 100, 0.01])
def test_finds_the_best_learning_rate_of_a_quadratic(tmp_path, shift):
    """Gradient descent converges fastest at 2 / (largest + smallest curvature)."""
    best = 2 / (1 + 1 / 3)
    study = make_study(
        study={"budget": {"steps": 60}, "repeats": 1},
        problem={"conditioning": 3.0},
        optimizer={"lr": 0.7 * shift},
        measure={"target": {"loss": 1e-8}},
        tune=ONLY_LR | {"trials": 24},
    )
    (outcome,) = tune(study, tmp_path).outcomes
    assert 1 / 1.5 < outcome.record.chosen[LR] / best < 1.5
    assert outcome.warning == ""

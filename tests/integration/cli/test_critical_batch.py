"""``benchmark.critical_batch`` changes the prediction, and never a trial."""

from pathlib import Path

import pytest

import dsgd_bench as db
from dsgd_bench.cli import dispatch
from dsgd_bench.config.identity import trial_id
from dsgd_bench.host import environment
from dsgd_bench.tools.standard.hours.targets import TARGETS
from tests.integration.compat.released_names import csv_rows
from tests.support.paths import ROOT
from tests.support.studies.standard_runs import QUICK, as_options, simulate_standard

KEY = "benchmark.critical_batch"
ONE_TRIAL = ["algorithm.kind=osgp", "slowdown.kind=none", "study.repeats=1"]
FOLDER = Path("results/standard")


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch, no_figures):
    """Work in an empty folder."""
    monkeypatch.chdir(tmp_path)
    for name in environment.THREAD_VARIABLES:  # commands set them
        monkeypatch.setenv(name, "1")


def batches(results):
    (study,) = results.report.studies
    return [run.trial.factors[KEY] for run in study.rows]


def test_the_ids_do_not_depend_on_it():
    usual, adapted = (
        db.read_study("standard", ["study.ranks=2", *more]).trials
        for more in ([], [f"{KEY}=100"])
    )
    assert list(map(trial_id, usual)) == list(map(trial_id, adapted))
    assert {trial.benchmark.modified for trial in adapted} == {()}


@pytest.mark.slow
def test_trials_with_different_values_share_one_answer():
    def simulate(*changes):
        study = db.read_study("standard", [*ONE_TRIAL, *changes])
        return db.simulate(study, progress=False)

    assert batches(simulate(f"{KEY}=100")) == batches(db.load(FOLDER)) == [100]
    assert batches(simulate()) == [None]
    assert batches(simulate(f"{KEY}=200", "study.repeats=2")) == [200, 200]
    assert len(set(batches(db.load(FOLDER)))) == 1
    assert batches(db.load(FOLDER, changes={KEY: 300})) == [300, 300]


@pytest.mark.parametrize("value", ["0", "-1", "nan", "inf", "many", "true", "[1, 2]"])
@pytest.mark.parametrize(
    "command", ["report a", "compare a b", "plan standard", "simulate standard"]
)
def test_a_value_that_is_not_positive_is_rejected(command, value, capsys):
    assert dispatch.main([*command.split(), "--set", f"{KEY}={value}"]) == 2
    (line,) = capsys.readouterr().err.splitlines()
    assert f"{KEY} is " in line
    assert "must be a number above 0" in line


def test_other_keys_cannot_be_changed_for_stored_results():
    with pytest.raises(db.ConfigError, match=f"study.ranks.*set only {KEY}"):
        db.load(FOLDER, changes=["study.ranks=2"])


@pytest.mark.slow
def test_version_1_rejects_it(capsys):
    old = simulate_standard(Path("results"), *ONE_TRIAL)
    for command in (f"report {old}", f"compare {old} {old}", "simulate standard-1"):
        assert dispatch.main([*command.split(), *as_options([f"{KEY}=100"])]) == 2
        assert "from version 2 on" in capsys.readouterr().err
    with pytest.raises(db.ConfigError, match="from version 2 on"):
        db.load(old, changes={KEY: 100})


@pytest.mark.slow
def test_commands_change_the_hours_of_finished_trials(monkeypatch, tmp_path):
    def hours(*command, batch=None):
        given = [f"--set={KEY}={batch}"] * bool(batch)
        assert dispatch.main([*command, *given]) == 0
        (row,) = csv_rows(FOLDER / "summary.csv")
        return float(row["hours_to_target [h]"])

    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    one_rank = as_options([*QUICK, *ONE_TRIAL, "study.ranks=1", "compute.device=cpu"])
    one_rank += ["--set", "study.budget.seconds=1"]
    usual = hours("run", "standard", *one_rank)
    (trace,) = FOLDER.glob("*/trace.h5")
    written = trace.stat().st_mtime_ns
    # One worker with a batch of 32 needs 1 + 32 / critical_batch times the samples.
    least = usual / (1 + 32 / TARGETS["medium"].critical_batch)
    machine = str(ROOT / "jobs" / "workstation.toml")
    for batch, command in {
        32: ["run", "standard", *one_rank],
        16: ["submit", "standard", "--machine", machine, *one_rank],
        8: ["report", str(FOLDER)],
    }.items():
        assert hours(*command, batch=batch) == pytest.approx(
            least * (1 + 32 / batch), rel=1e-3
        )
    assert [x.stat().st_mtime_ns for x in FOLDER.glob("*/trace.h5")] == [written]

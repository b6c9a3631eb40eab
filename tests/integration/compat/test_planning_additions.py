"""The trials, files and answers that 32a2772e added still open and run."""

import json
from pathlib import Path

import h5py
import pytest
from msgspec import structs

import dsgd_bench as db
from dsgd_bench.cli import dispatch
from dsgd_bench.config import read_machine
from dsgd_bench.config.identity import trial_id
from dsgd_bench.host import environment
from dsgd_bench.tools.recommender.prediction import script
from dsgd_bench.trace import pending
from tests.integration.compat import later_additions
from tests.integration.compat.released_data import unpack
from tests.integration.compat.released_names import (
    csv_rows,
    figures_of_merit,
    json_keys,
)

RECOMMEND = [
    *("recommend", "--ranks", "4", "--parameters", "1B", "--bandwidth", "1Gbit/s"),
    *("--json", "plans.json", "--script", "train.py", "--baseline-script", "ddp.py"),
]


@pytest.fixture(autouse=True)
def stored(tmp_path, monkeypatch, no_figures):
    """Work in a copy of the release's data."""
    monkeypatch.chdir(unpack("32a2772e", tmp_path))
    for name in environment.THREAD_VARIABLES:  # commands set them
        monkeypatch.setenv(name, "1")


def contents(pattern):
    return {path: path.read_bytes() for path in Path("results").rglob(pattern)}


def test_traces_keep_the_added_settings_and_the_sustained_crossing():
    paths = sorted(Path("results/pauses").glob("*/trace.h5"))
    assert len(paths) == 2
    for path in paths:
        opened = db.open_trace(path)
        with h5py.File(path) as file:
            trial = json.loads(file.attrs["dsgd_trial"])
            target = json.loads(file.attrs["dsgd_time_to_target"])
        assert json.loads(opened.trial.to_json()) == trial
        assert trial_id(opened.trial) == path.parent.name
        assert opened.trial.slowdown.period == 0.02
        assert opened.time_to_target.sustained.seconds == target["sustained"]["seconds"]
        assert target["sustained"]["seconds"] > 0


@pytest.mark.slow
def test_a_report_keeps_its_figures_and_keys(capsys):
    summary = Path("results/pauses/summary.json")
    keys = json_keys(summary)
    assert dispatch.main(["report", "results/pauses"]) == 0
    printed = figures_of_merit(capsys.readouterr().out)
    released = figures_of_merit(Path("pauses.fom").read_text())
    assert {key: printed.get(key) for key in released} == released
    assert set(keys) <= set(json_keys(summary))


@pytest.mark.slow
def test_a_balancing_plugin_and_the_added_warnings_are_kept(
    tmp_path, monkeypatch, capsys
):
    def warning_kinds():
        (study,) = json.loads(Path("results/plugin/summary.json").read_text())[
            "studies"
        ]
        return {warning["kind"] for warning in study["warnings"]}

    monkeypatch.chdir(unpack("32a2772e-plugin", tmp_path / "plugin"))
    Path("balanced.py").unlink()  # a report needs only the stored facts
    trials = [db.open_trace(path).trial for path in contents("trace.h5")]
    facts = [trial.plugin_facts.algorithm for trial in trials if trial.plugin_facts]
    assert [each.balances for each in facts] == [True]
    added = {"missing", "not-sustained", "not-exercised"}
    assert added <= warning_kinds()
    assert dispatch.main(["report", "results/plugin"]) == 0
    assert added <= warning_kinds()
    printed = figures_of_merit(capsys.readouterr().out)
    released = figures_of_merit(Path("plugin.fom").read_text())
    # The release described this run's first crossing, which did not last.
    released = {key: x for key, x in released.items() if "lr=1.6" not in key}
    assert {key: printed.get(key) for key in released} == released


def test_pending_trials_and_partitions_are_read():
    folder = Path("queued/partial")
    for job_list in folder.glob("jobs/*/trials.txt"):
        job_list.unlink()
    requested = db.read_study("partial.toml").trials
    assert pending.read(folder).keys() == set(map(trial_id, requested))
    slurm = read_machine("partitions.toml").slurm
    assert (slurm.partitions, slurm.exclusive) == ({"small": 2, "large": 64}, True)


@pytest.mark.slow
def test_searches_and_sample_factors_follow_from_their_logs():
    logs, released = contents("*.jsonl"), csv_rows("factors.csv")
    assert dispatch.main(["tune", "search.toml", "--out", "again.toml"]) == 0
    before, again = db.read_study("tuned.toml"), db.read_study("again.toml")
    assert again.trials[0].tuning.crossing == "sustained"
    unlabeled = structs.replace(again.trials[0].tuning, crossing=None)
    assert unlabeled == before.trials[0].tuning
    assert dispatch.main(later_additions.EFFICIENCY) == 0
    for old, new in zip(released, csv_rows("factors.csv"), strict=True):
        assert {column: new[column] for column in old} == old
    assert contents("*.jsonl") == logs


def test_a_released_script_may_be_replaced_until_it_is_edited():
    path = Path("train.py")
    script.check_replaceable(path)
    path.write_text(path.read_text() + "print()\n")
    with pytest.raises(db.ConfigError, match="has been edited"):
        script.check_replaceable(path)


@pytest.mark.slow
def test_the_plans_of_a_prediction_keep_their_keys():
    keys = json_keys("plans.json")
    Path("plans.json").unlink()
    assert dispatch.main(RECOMMEND) == 0
    fixed = {key for key in keys if not key.startswith("rows/settings/")}
    assert {"verdict", "rows/step_seconds"} < fixed <= set(json_keys("plans.json"))

"""The studies, files and answers that 7fa615a9 added still open and run."""

import json
import re
import shlex
from pathlib import Path

import pytest

import dsgd_bench as db
from dsgd_bench.cli import dispatch
from dsgd_bench.host import environment
from dsgd_bench.tools.sample_factors.efficiency_file import read_efficiency_file
from tests.integration.compat import later_additions
from tests.integration.compat.released_data import unpack
from tests.integration.compat.released_names import csv_rows, figures_of_merit
from tests.support.studies.plans import predict

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def stored(tmp_path, monkeypatch, no_figures):
    """Work in a copy of the release's data."""
    monkeypatch.chdir(unpack("7fa615a9", tmp_path))
    for name in environment.THREAD_VARIABLES:  # commands set them
        monkeypatch.setenv(name, "1")


def contents(pattern):
    return {path: path.read_bytes() for path in Path("results").rglob(pattern)}


def test_finished_trials_are_not_run_again_and_keep_their_figures(capsys):
    before = contents("trace.h5")
    for name, command in later_additions.STUDIES.items():
        assert dispatch.main(command) == 0
        printed = figures_of_merit(capsys.readouterr().out)
        released = figures_of_merit(Path(f"{name}.fom").read_text())
        assert {key: printed.get(key) for key in released} == released
    assert contents("trace.h5") == before


def test_a_data_file_is_read_as_it_was():
    ((trial, old),) = db.load("results/customers").traces.items()
    new = db.simulate("customers.toml", results="new", progress=False).traces[trial]
    assert new["loss"] == pytest.approx(old["loss"], rel=1e-5)


def test_a_tuned_study_stays_tuned():
    assert all(trial.tuning for trial in db.read_study("choices-tuned.toml").trials)


def test_an_efficiency_file_is_read_and_follows_from_its_logs():
    released, logs = csv_rows("factors.csv"), contents("*.jsonl")
    values = [row.value for row in read_efficiency_file(Path("factors.csv"))]
    assert values == [float(row["sample_factor"]) for row in released]
    assert dispatch.main(later_additions.EFFICIENCY) == 0
    for old, new in zip(released, csv_rows("factors.csv"), strict=True):
        assert {column: new[column] for column in old} == old
    assert contents("*.jsonl") == logs


def test_a_prediction_has_the_released_members_and_writes_its_files():
    released = json.loads(Path("recommendation.json").read_text())
    asked = db.Conditions(**later_additions.RECOMMENDATION)
    answer = db.recommend(asked, results="new", progress=False)
    assert set(released["order"]) <= set(answer.order)
    assert answer.order[0] == released["order"][0]
    # The search now includes the batch. The released plan still has its time.
    settings = {
        key.split(".")[1]: x for key, x in released["settings"]["diloco"].items()
    }
    seconds = predict(asked, "diloco", **settings).seconds.value
    hours = float(re.search(r"in (\S+) h ", released["text"])[1])
    assert seconds == pytest.approx(3600 * hours, rel=0.01)
    assert answer.rows[0]["seconds"] < seconds
    assert answer.settings["diloco"].keys() >= {"algorithm.every", "algorithm.outer_lr"}
    assert re.search(r'DistributedOptimizer\(model, optimizer,\s+"diloco', repr(answer))
    assert list(Path("new/recommend").glob("speedup-*.png"))


def test_a_map_writes_its_cells():
    command = shlex.split("recommend --ranks 2 --map bandwidth=1G:10G,slow=1:2")
    assert dispatch.main(command) == 0
    assert len(csv_rows("results/recommend-bandwidth-slow/figures/winners.csv")) == 4


def test_a_study_that_was_tuned_under_an_earlier_rule_runs_that_form(tmp_path):
    path = unpack("a1bab741-tuned", tmp_path / "earlier") / "tuned.toml"
    trial = next(
        t for t in db.read_study(path).trials if t.algorithm.kind == "powersgd"
    )
    assert trial.algorithm.settings["by_layer"] is False
    assert trial.tuning is not None

"""Results of version 1 of the standard benchmark open, report and compare."""

import json
import os
import re
from pathlib import Path

import h5py
import pytest
from msgspec import structs

import dsgd_bench as db
from dsgd_bench.cli import dispatch
from dsgd_bench.config import networks
from dsgd_bench.config.identity import trial_id
from dsgd_bench.host import environment
from dsgd_bench.report.provenance import tuning_variables
from dsgd_bench.study.reuse import adoption, image_record
from dsgd_bench.study.reuse.earlier_results import EarlierResults
from dsgd_bench.tools.history import archive
from tests.integration.compat.released_data import unpack
from tests.integration.compat.released_names import (
    csv_rows,
    figures_of_merit,
    json_keys,
)

FOLDERS = {
    "simulated": "simulated/standard",
    "measured": "measured/standard",
    "events": "results/events",
    "images": "results/images",
}


@pytest.fixture(autouse=True)
def stored(tmp_path, monkeypatch, no_figures):
    """Work in a copy of the release's data."""
    monkeypatch.chdir(unpack("15304ff8-standard", tmp_path))
    for name in environment.THREAD_VARIABLES:  # commands set them
        monkeypatch.setenv(name, "1")


def ratios(capsys, *sides):
    """Return the number of compared configurations, and the set of their ratios."""
    assert dispatch.main(["compare", *sides]) == 0
    printed = figures_of_merit(capsys.readouterr().out)
    found = {
        x for key, (x, _) in printed.items() if key.startswith("after_over_before[")
    }
    return printed["points"][0], found


@pytest.mark.parametrize("folder", FOLDERS.values())
def test_traces_keep_their_settings_and_ids(folder):
    paths = sorted(Path(folder).glob("*/trace.h5"))
    assert paths
    for path in paths:
        opened = db.open_trace(path)
        with h5py.File(path) as file:
            stored = json.loads(file.attrs["dsgd_trial"])
            assert opened.provenance == json.loads(file.attrs["dsgd_provenance"])
        assert json.loads(opened.trial.to_json()) == stored
        assert trial_id(opened.trial) == path.parent.name


@pytest.mark.slow
@pytest.mark.parametrize("name", FOLDERS)
def test_a_report_keeps_its_figures_keys_and_columns(name, capsys):
    summary, table = (Path(FOLDERS[name], f"summary.{x}") for x in ("json", "csv"))
    keys, columns = json_keys(summary), list(csv_rows(table)[0])
    assert dispatch.main(["report", FOLDERS[name]]) == 0
    printed = figures_of_merit(capsys.readouterr().out)
    released = figures_of_merit(Path(f"{name}.fom").read_text())
    assert {key: printed.get(key) for key in released} == released
    assert set(keys) <= set(json_keys(summary))
    assert set(columns) <= set(csv_rows(table)[0])


@pytest.mark.slow
def test_an_omitted_trial_keeps_its_reason(capsys):
    assert dispatch.main(["report", FOLDERS["simulated"]]) == 0
    answer = " ".join(capsys.readouterr().out.split())
    assert "FOM trials_omitted 1 count" in answer
    assert "odsgd on 32 nodes needs" in " ".join(answer.split())


@pytest.mark.parametrize(
    ("name", "configurations"), [("simulated", 5), ("measured", 2)]
)
def test_an_archive_is_compared_and_extended(name, configurations, capsys):
    equal = configurations, {1.0}
    assert ratios(capsys, f"{name}.db", FOLDERS[name]) == equal
    assert dispatch.main(["archive", "results/events", "--to", f"{name}.db"]) == 0
    assert ratios(capsys, FOLDERS[name], f"{name}.db") == equal


def test_the_record_of_images_detects_a_change():
    study = db.read_study("images.toml")
    image_record.recognize(study, EarlierResults(Path("results/images")))
    record = Path("results/images", image_record.RECORD_FILE)
    record.write_text(json.dumps({"pictures": {"0": "other images"}}))
    with pytest.raises(db.ConfigError, match="come from other images"):
        image_record.recognize(study, EarlierResults(Path("results/images")))


@pytest.mark.parametrize(
    ("fixture", "name", "key", "path"),
    [
        ("15304ff8-standard", "images", "path", "pictures"),
        ("data-records-2", "images", "path", "pictures"),
        ("data-records-2", "table", "file", "table.csv"),
    ],
)
def test_stored_trials_keep_their_ids_after_their_data_have_moved(
    fixture, name, key, path, tmp_path_factory, monkeypatch
):
    monkeypatch.chdir(unpack(fixture, tmp_path_factory.mktemp("moved")))
    monkeypatch.setattr("dsgd_bench.io.input_files.MAX_HASHED_BYTES", 1)
    for moved in (f"first-{path}", f"second-{path}"):
        path = Path(path).rename(moved)
        os.utime(path, (1, 1))
        study = db.read_study(f"{name}.toml", {f"problem.{key}": moved})
        study = networks.with_simulated_network(study)
        (trial,) = adoption.adopt(study, Path("results")).trials
        # The table's stored trial has its row numbers as a feature.
        inputs = tuple(structs.replace(file, reading=0) for file in trial.inputs)
        stored = structs.replace(trial, inputs=inputs)
        assert Path("results", name, trial_id(stored), "READY").exists()


@pytest.mark.parametrize("name", ["simulated", "measured"])
def test_an_archive_of_schema_2_shows_the_throughput(name, capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "100")  # a narrower table is split in two
    assert dispatch.main(["compare", f"{name}.db", FOLDERS[name]]) == 0
    text = capsys.readouterr().out
    rows = re.findall(r"^\d+ +undisturbed \D+(\S+) +(\S+)", text, re.MULTILINE)
    assert rows
    assert all(float(before) == float(after) > 0 for before, after in rows)


@pytest.mark.slow
def test_the_released_folder_is_compared_with_standard_1_but_not_with_2(capsys):
    options = ["--nodes", "4", "--set=algorithm.kind=odsgd", "--set=slowdown.kind=none"]
    for study in ("standard-1", "standard"):
        assert dispatch.main(["simulate", study, *options]) == 0
    for earlier in (FOLDERS["simulated"], "simulated.db"):
        capsys.readouterr()
        assert ratios(capsys, earlier, "results/standard-1") == (1, {1.0})
        assert dispatch.main(["compare", earlier, "results/standard"]) == 2
        error = capsys.readouterr().err
        assert re.search("version 1 .*version 2.*not comparable.*standard-1", error)


def test_an_archive_of_schema_3_keeps_what_a_verdict_needs(tmp_path, capsys):
    path = unpack("archive-3", tmp_path / "later") / "archive.db"
    runs = archive.read_archive(path).runs
    simulated = [run for run in runs if run.fabric == "virtual"]
    assert {(run.marked.status, run.trial.nodes) for run in simulated} == {("valid", 4)}
    exact = [run.marked for run in simulated if run.trial.algorithm != "sgp"]
    assert [each.unseen for each in exact] == pytest.approx([(4 - 1) / 2] * 3)
    assert all(run.times.samples_per_second > 0 for run in runs)
    measured = [tuning_variables(run) for run in runs if run.fabric == "mpi"]
    assert {x["MPIR_CVAR_ALLREDUCE_INTRA_ALGORITHM"] for x in measured} == {"auto"}
    assert ratios(capsys, str(path), str(path)) == (4, {1.0})

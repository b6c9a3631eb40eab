"""Sweeps with contenders and confirmations keep their times and confirmed results."""

import json
from pathlib import Path

import pytest

import dsgd_bench
from dsgd_bench.cli import dispatch
from dsgd_bench.tools.bundles.bundle import check_bundle
from tests.integration.compat.finished_sweeps import FINISHED
from tests.integration.compat.released_data import unpack
from tests.integration.compat.released_names import csv_rows

pytestmark = [pytest.mark.slow, pytest.mark.ci]

COLUMNS = ("sustained_time_to_target [s]", "loss [1]")
RESULT_KEYS = ("outcome", "winner", "rival", "baseline", "basis", "seeds")


@pytest.fixture(autouse=True)
def stored(tmp_path, monkeypatch, no_figures):
    monkeypatch.chdir(unpack("sweeps-0.13.0", tmp_path))


def read_summary(folder):
    """Return the times and losses by trial ids, and the result of each condition."""
    values = {}
    for row in csv_rows(folder / "summary.csv"):
        values[row["trial_ids"]] = [row[column] for column in COLUMNS]
    (study,) = json.loads((folder / "summary.json").read_text())["studies"]
    results = [verdict["result"] for verdict in study["winners"]]
    return values, [[result[key] for key in RESULT_KEYS] for result in results]


@pytest.mark.parametrize("name", FINISHED)
def test_the_report_has_the_stored_times_and_results(name):
    folder = Path(name, "sweep")
    values, results = read_summary(folder)
    assert values
    assert results
    assert dispatch.main(["report", str(folder)]) == 0
    assert read_summary(folder) == (values, results)


def test_the_sweep_of_the_digits_trains_nothing_again():
    def list_traces():
        paths = Path("digits").rglob("trace.h5")
        return {path: path.stat().st_mtime_ns for path in paths}

    before = list_traces()
    command = [word for word in FINISHED["digits"] if word != "--confirm"]
    assert dispatch.main([*command, "--results=digits"]) in (0, 4)
    assert list_traces() == before


@pytest.mark.parametrize("name", FINISHED)
def test_the_bundle_passes(name):
    assert check_bundle(Path(f"{name}.tar.gz")).differences == ()


def test_the_archive_has_both_sweeps(capsys):
    assert dispatch.main(["history", "adpsgd"]) == 0
    printed = capsys.readouterr().out
    assert "ranks=2" in printed
    assert "ranks=4" in printed


def test_the_runs_of_stopped_searches_open():
    paths = sorted(Path("stopped/sweep").glob("_*/*/trace.h5"))
    assert {path.parts[2] for path in paths} == {"_pilot", "_probes", "_searches"}
    for path in paths:
        assert dsgd_bench.open_trace(path).trial.problem.kind == "torch"

"""Every output has the answer's time, except archives that lack it."""

import csv
import io
import json
from dataclasses import replace
from pathlib import Path

import pytest

from dsgd_bench.report import read_report
from dsgd_bench.report.export import fom, records, summary_files
from dsgd_bench.tools.history import archive, trends
from dsgd_bench.tools.history.regression_report import RunComparison
from dsgd_bench.tools.history.run_set import RunSet, read_runs
from tests.integration.compat.raced_study import FOLDER as RACE
from tests.integration.compat.released_data import unpack

FOLDER = Path("results/sweep")


@pytest.fixture(autouse=True)
def noisy_sweep(tmp_path, monkeypatch):
    monkeypatch.chdir(unpack("sweep-0.8.0", tmp_path))


def test_the_exports_have_both_crossings():
    (study,) = studies = read_report(FOLDER).studies
    times = [config.group.time_to_target.value for config in study.configs]
    rows = list(csv.DictReader(io.StringIO(summary_files.to_csv(studies))))
    assert [float(x["time_to_target [s]"]) for x in rows] == pytest.approx(times)
    assert any(x["first_crossing [s]"] != x["time_to_target [s]"] for x in rows)
    points = json.loads(summary_files.to_json(studies, ""))["studies"][0]["points"]
    assert [x["time_to_target_s"]["value"] for x in points] == times

    lines = [line.split() for line in fom.fom_lines(study.rows, (), ())]
    trials = [{k.name: v for k, v in x.items()} for x in records.run_records(studies)]
    for name, expected in (
        ("time_to_target", [run.target.seconds for run in study.rows]),
        ("first_crossing", [run.target.first.seconds for run in study.rows]),
    ):
        assert [x[name] for x in trials] == expected
        printed = [float(x[2]) for x in lines if x[1].startswith(f"{name}[")]
        assert printed == pytest.approx(expected, rel=1e-4)


def test_an_earlier_archive_is_compared_at_the_first_crossing():
    runs = read_runs(FOLDER)
    crossed = tuple(run.at_first_crossing() for run in runs.runs)
    archive.add_runs(Path("archive.db"), replace(runs, runs=crossed))
    comparison = RunComparison.of(archive.read_archive(Path("archive.db")), runs)
    assert {change.ratio.value for change in comparison.changes} == {1.0}
    assert "s to first crossing" in comparison.terminal(columns=200)

    archive.add_runs(Path("new.db"), runs)
    stored = archive.read_archive(Path("new.db"))
    for change in RunComparison.of(stored, runs).changes:
        assert not change.is_at_first_crossing
        assert change.before.times == change.after.times

    for run in stored.runs:
        run.provenance["time_utc"] = "2100-01-01T00:00:00Z"
    earlier = comparison.before.runs
    for history in trends.select_histories(RunSet("", (*earlier, *stored.runs))):
        old, new = history.entries
        assert (old.is_at_first_crossing, new.is_at_first_crossing) == (True, False)
        assert new.change.ratio.value == 1.0


def test_an_archive_has_the_times_of_a_race(tmp_path):
    runs = read_runs(unpack("commands-6", tmp_path / "race") / RACE)
    archive.add_runs(Path("new.db"), runs)
    changes = RunComparison.of(archive.read_archive(Path("new.db")), runs).changes
    assert any(change.before.is_raced for change in changes)
    for change in changes:
        assert change.before.time_to_target == change.after.time_to_target

"""The ``papers`` command."""

import csv
from pathlib import Path

import pytest

from dsgd_bench import cli
from tests.integration.compat.planning_additions import PAPER_TABLES
from tests.integration.compat.released_data import unpack
from tests.integration.compat.released_names import csv_rows

pytestmark = pytest.mark.slow


def test_quick_run_writes_its_files_and_is_not_repeated(command):
    arguments = "papers", "DASGD", "--quick", "-j", "1"
    status, output = command(*arguments)
    assert status == 0, output
    folder = Path("results/paper-claims-quick")
    table = (folder / "claims.csv").read_text()
    verdicts = [row["verdict"] for row in csv.DictReader(table.splitlines())]
    assert verdicts == ["reproduced", "not tested", "not tested"]
    assert (folder / "paper-dasgd.png").stat().st_size
    for name in PAPER_TABLES:
        released = csv_rows(unpack("32a2772e", Path("released")) / name)
        assert released[0].keys() <= csv_rows(folder / name)[0].keys()
    runs = [*folder.rglob("*.jsonl"), *folder.rglob("trace.h5")]
    written = [path.stat().st_mtime_ns for path in runs]
    assert command(*arguments)[0] == 0
    assert [path.stat().st_mtime_ns for path in runs] == written
    assert (folder / "claims.csv").read_text() == table


def test_missing_data_is_reported_before_anything_runs(command, monkeypatch):
    monkeypatch.setattr("dsgd_bench.problems.catalog.SYSTEM_FOLDER", Path("absent"))
    status, output = command("papers")
    assert status == cli.USAGE_ERROR
    assert "data fetch fashion-mnist" in output
    assert "--quick" in output
    assert not Path("results").exists()


def test_unknown_paper_is_rejected(command):
    status, output = command("papers", "diloco")
    assert status == cli.USAGE_ERROR
    assert "choose from adpsgd, dasgd, sgp, odsgd" in output

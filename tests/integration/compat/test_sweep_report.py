"""The report of a sweep of 0.7.0 keeps all that programs read from it."""

import json
import shutil
from pathlib import Path

import pytest

from dsgd_bench.cli import dispatch
from tests.integration.compat.released_data import unpack
from tests.integration.compat.released_names import csv_rows, figures_of_merit
from tests.integration.compat.sweep_report import FOLDER, list_figure_files
from tests.integration.compat.test_released_names import write_data

pytestmark = [pytest.mark.slow, pytest.mark.ci]

FILLED_SINCE = ("condition", "row", "form", "standing")
"""Columns that 0.7.0 left empty for a sweep."""


@pytest.fixture(autouse=True)
def stored(tmp_path, monkeypatch):
    def write_empty_picture(plan, formats):
        plan.path.touch()
        return write_data(plan, formats)

    monkeypatch.setattr("dsgd_bench.report.figures.drawing.draw", write_empty_picture)
    monkeypatch.chdir(unpack("sweep-0.7.0", tmp_path))


def parse_cell(text):
    try:
        return float(text)
    except ValueError:
        return text


def list_keys(value, path=""):
    """Yield the path of every key in nested JSON data."""
    if isinstance(value, dict):
        for key, member in value.items():
            yield f"{path}/{key}"
            yield from list_keys(member, f"{path}/{key}")
    elif isinstance(value, list):
        for member in value:
            yield from list_keys(member, path)


def read_summary_keys():
    return set(list_keys(json.loads((FOLDER / "summary.json").read_text())))


def test_files_keep_their_names_columns_and_values():
    tables = {path: csv_rows(path) for path in FOLDER.rglob("*.csv")}
    keys = read_summary_keys()
    for path in (*tables, FOLDER / "summary.json"):
        path.unlink()
    shutil.rmtree(FOLDER / "figures")
    assert dispatch.main(["report", str(FOLDER)]) == 0

    released_files = json.loads(Path("figure-files.json").read_text())
    assert set(released_files) <= set(list_figure_files())
    assert keys <= read_summary_keys()
    assert len(tables) > 10
    for path, rows in tables.items():
        for old, new in zip(rows, csv_rows(path), strict=True):
            assert list(new)[: len(old)] == list(old), path
            kept = [x for x in old if old[x] or x not in FILLED_SINCE]
            if path.name.endswith("-time.csv"):  # 0.7.0 gave each rank the mean shares
                kept = [x for x in kept if not x.endswith(" [1]")]
            released = {column: parse_cell(old[column]) for column in kept}
            current = {column: parse_cell(new[column]) for column in kept}
            assert current == pytest.approx(released, nan_ok=True), path


def test_the_same_command_runs_nothing_and_prints_the_same_fom_lines(capsys):
    before = {path: path.read_bytes() for path in FOLDER.rglob("trace.h5")}
    assert dispatch.main(["simulate", "grid.toml"]) == 0
    assert {path: path.read_bytes() for path in FOLDER.rglob("trace.h5")} == before
    printed = figures_of_merit(capsys.readouterr().out)
    released = figures_of_merit(Path("grid.fom").read_text())
    assert len(released) > len(before)
    assert {name: printed.get(name) for name in released} == released

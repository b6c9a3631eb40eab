"""The sweep keeps the names and columns of 0.9.0, whose copies keep their trials."""

import json
import shutil
from pathlib import Path

import pytest
from msgspec import structs

from dsgd_bench.cli import dispatch
from dsgd_bench.config.cells import protocols
from dsgd_bench.report.export.setting_columns import LATEST
from tests.integration.compat import searched_sweep
from tests.integration.compat.released_data import unpack
from tests.integration.compat.released_names import csv_rows, figures_of_merit
from tests.integration.compat.searched_sweep import COMMANDS, ONE_CELL, OVERRIDES

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def released(tmp_path, monkeypatch, no_figures):
    monkeypatch.chdir(unpack("sweep-0.9.0", tmp_path))
    return json.loads(Path("overrides.json").read_text())


@pytest.mark.parametrize("overrides", OVERRIDES)
def test_a_copy_keeps_its_trials_and_their_order(overrides, released):
    assert searched_sweep.list_ids(overrides) == released[overrides]["ids"]


@pytest.mark.parametrize("overrides", OVERRIDES)
def test_released_cells_keep_their_fom_names_and_columns(overrides, released):
    studies = searched_sweep.list_studies("sweep", overrides)
    for study, before in zip(studies, released[overrides]["names"], strict=True):
        now = searched_sweep.describe_names(study)
        assert sorted(set(before["fom"]) - set(now["fom"])) == []
        del now["columns"][LATEST][len(before["columns"][LATEST]) :]
        assert now["columns"] == before["columns"]


def test_a_table_keeps_its_pilot_and_its_finished_trial(capsys):
    traces = sorted(Path("results").rglob("trace.h5"))
    assert dispatch.main(["simulate", "table.toml", *ONE_CELL]) == 0
    assert "An earlier pilot" in capsys.readouterr().err
    assert sorted(Path("results").rglob("trace.h5")) == traces


def test_a_stored_folder_keeps_its_fom_lines(capsys):
    assert dispatch.main(["report", "sized/sweep"]) in (0, 4)
    printed = figures_of_merit(capsys.readouterr().out)
    before = figures_of_merit(Path("sized.fom").read_text())
    assert {name: printed.get(name) for name in before} == before


@pytest.mark.parametrize("name", COMMANDS)
def test_the_summary_keeps_its_positions(name, monkeypatch):
    # A header does not depend on the length of the trials.
    monkeypatch.setattr("dsgd_bench.config.cells.protocols._read_table", read_briefly)
    shutil.rmtree("results")
    assert dispatch.main(list(COMMANDS[name])) in (0, 4)
    before = list(csv_rows(Path(f"{name}.csv"))[0])
    now = list(csv_rows(Path("results/sweep/summary.csv"))[0])
    assert now[: len(before)] == before


def read_briefly(path, read_table=protocols._read_table):
    return [
        structs.replace(search, budget=search.budget / 20)
        for search in read_table(path)
    ]

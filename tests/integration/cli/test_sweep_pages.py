"""The examples of the pages on the sweep and on its algorithms and slowdowns."""

from pathlib import Path

import pytest

import dsgd_bench as db
from dsgd_bench.report import read_report
from tests.support.manual import HOW_TO, code_blocks, commands

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

AXES = HOW_TO / "algorithms-and-slowdowns.md"
SHORT = ("--set=measure.target.loss=1.9", "--set=study.budget.samples=240")


def test_two_algorithms_on_two_graphs_have_four_rows(dsgd_bench):
    (words,) = (x for x in commands(AXES) if "algorithm.graph=ring,complete" in x)
    process = dsgd_bench(*words, *SHORT)
    assert process.returncode == 0, process.stderr
    (folder,) = dsgd_bench.folder.glob("*/sweep")
    (study,) = read_report(folder).studies
    (column,) = study.columns
    rows = [
        row.name for row in column.verdict.rows if row.name.startswith(("AD", "SGP"))
    ]
    assert sorted(rows) == ["AD-PSGD", "AD-PSGD (ring)", "SGP (complete)", "SGP (ring)"]
    assert "4\N{MULTIPLICATION SIGN} slower" in process.stdout


def test_every_sweep_of_the_pages_can_be_planned(command):
    printed = commands(AXES) + commands(HOW_TO / "sweep.md")
    sweeps = [words for _, *words in printed if words[0] == "sweep"]
    assert sweeps
    for words in sweeps:
        status, errors = command("simulate", *words, "--dry-run")
        assert status == 0, f"{words}: {errors}"


def test_each_table_adds_trials_to_a_copy_of_the_sweep(command):
    assert command("new", "study", "mine.toml", "--from", "sweep")[0] == 0
    study = Path("mine.toml")
    copy, count = study.read_text(), len(db.read_study(study).trials)
    tables = [table for table in code_blocks(AXES, "toml") if "optimizer" not in table]
    assert tables
    for table in tables:
        study.write_text(f"{copy}\n{table}")
        assert len(db.read_study(study).trials) > count, table

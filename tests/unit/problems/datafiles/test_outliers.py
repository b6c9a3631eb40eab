"""A mistyped cell, which only a trimmed regression leaves out."""

import numpy as np
import pytest

from dsgd_bench.config import read_study
from dsgd_bench.problems.datafiles import of_problem

pytest.importorskip("pyarrow", reason="CSV files need PyArrow")


def read_notes(folder, rows, *changes):
    path = folder / "mine.csv"
    np.savetxt(path, rows, "%g", ",", header="a,b,c,d,y", comments="")
    changes += f"problem.file={path}", "algorithm.kind=sgp", "slowdown.kind=none"
    reading = of_problem.describe(read_study("sweep", changes).trials[0].problem)
    return " ".join([reading.summary, *reading.assumptions])


@pytest.fixture
def rows():
    values = np.random.default_rng(0).normal(size=(600, 5))
    values[7, 1] = 1000
    return values


@pytest.mark.parametrize("cell", [0.5, np.nan])
def test_the_sweep_leaves_out_the_row_and_names_its_column(rows, cell, tmp_path):
    rows[3, 1] = cell
    notes = read_notes(tmp_path, rows)
    assert 'left out 1 row with values of "b"' in notes
    assert "599 rows" in notes


def test_a_written_scaling_keeps_all_rows(rows, tmp_path):
    assert "600 rows" in read_notes(tmp_path, rows, "problem.scaling=standard")


def test_a_classification_keeps_all_rows(rows, tmp_path):
    rows[:, -1] = rows[:, -1] > 0
    assert "600 rows" in read_notes(tmp_path, rows)


def test_sparse_columns_keep_all_rows(rows, tmp_path):
    rows[:, :4] = np.eye(300, 4).repeat(2, axis=0) / 2
    assert "600 rows" in read_notes(tmp_path, rows)

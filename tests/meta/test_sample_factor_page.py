"""The shipped sample factors against the present algorithms."""

import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.tools.sample_factors import published
from dsgd_bench.tools.sample_factors.reference import ReferenceTable
from tests.support.manual import import_script

script = import_script("sample_factors")


@pytest.mark.parametrize("name", script.STUDIES)
def test_rows_were_measured_with_the_present_rules(name):
    for row in script.read_rows(name):
        assert int(row["rule"]) == ALGORITHMS[row["algorithm"]].rule, row["label"]


def test_shorter_runs_only_extend_the_table_to_more_workers():
    table = ReferenceTable(published.DATA).table
    for kind in ("adpsgd", "sgp"):
        runs = {(entry.row.workers, entry.row.steps) for entry in table.entries(kind)}
        assert runs == {(2, 1500), (8, 1500), (32, 1500), (64, 375), (128, 375)}


def test_odsgd_has_a_row_with_its_default_warm_up():
    _, default = ALGORITHMS["odsgd"].settings["warmup"]
    entries = ReferenceTable(published.DATA).table.entries("odsgd")
    assert default in [entry.settings["warmup"] for entry in entries]


def test_the_workload_needs_communication():
    rows = script.read_rows()
    (control,) = (row for row in rows if ALGORITHMS[row["algorithm"]].control)
    assert float(control["sample_factor_low"]) >= 3

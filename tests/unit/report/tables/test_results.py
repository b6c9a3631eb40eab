"""The main results table of a study."""

from dataclasses import replace

from dsgd_bench.report.tables import results
from dsgd_bench.report.tables.numbers import DASH, TIMES
from tests.support.runs.report_pages import make_study
from tests.support.runs.report_verdicts import make_runs


def cells_by_header(runs):
    table = results.results_table(make_study(runs).configs)
    return {
        (column.name, column.unit): [row[index] for row in table.cells]
        for index, column in enumerate(table.columns)
    }


def test_single_runs_give_a_speedup_that_is_marked_as_inconclusive():
    cells = cells_by_header([*make_runs("allreduce", 4.0), *make_runs("adpsgd", 2.0)])
    assert cells["time to target", "s"] == ["4.00", "2.00"]
    speedups = cells["vs. allreduce", "time to target"]
    assert speedups == ["reference", f"2.00 {TIMES} faster?"]
    assert ("slowdown", "measured") not in cells


def test_straggler_adds_the_measured_slowdown():
    runs = [*make_runs("allreduce", 1.0), *make_runs("allreduce", 8.0, factor=10.0)]
    assert cells_by_header(runs)["slowdown", "measured"] == ["1.00", "8.00"]


def test_reached_column_counts_crashes():
    cells = cells_by_header(make_runs("allreduce", 1.0, "crashed"))
    assert cells["reached", "runs"] == ["1/2, 1 crashed"]


def test_marks_in_a_users_label_have_no_legend():
    (run,) = make_runs("sgp", 1.0)
    run = replace(run, trial=replace(run.trial, label=f"sgp, racks [1{DASH}4]?"))
    configs = make_study([run]).configs
    assert results.brief_notes(results.results_table(configs), configs) == []

"""Runs with given loss curves."""

from dsgd_bench.analysis.aggregation import group_runs
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.report.answer.verdict import decide
from dsgd_bench.report.study import StudyReport
from dsgd_bench.report.tables import results


def make_study(runs):
    lines = tuple(compare_configs(group_runs(runs)))
    return StudyReport(
        "toy",
        lines,
        results.results_table(lines),
        results.details_table(lines),
        (),
        verdicts=tuple(decide(lines)),
    )

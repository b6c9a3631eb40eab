"""The table of times before and after a change."""

import pytest

from dsgd_bench.tools.history.regression_table import comparison_table, group_by_study
from tests.support.runs.timed_runs import compare_runs, timed_runs


@pytest.mark.parametrize(
    ("seconds", "repeats", "verdict"),
    [
        (2.0, 6, "slower"),
        (0.5, 6, "faster"),
        (1.0, 6, "equal"),
        (2.0, 1, "inconclusive"),
    ],
)
def test_table_gives_the_verdict(seconds, repeats, verdict):
    before, after = (timed_runs("allreduce", [t] * repeats) for t in (1.0, seconds))
    ((_, rows),) = group_by_study(compare_runs(before, after))
    table = comparison_table(rows)
    names = [column.name for column in table.columns]
    assert table.cells[0][names.index("verdict")] == verdict

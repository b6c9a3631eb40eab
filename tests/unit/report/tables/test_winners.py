"""The winner map as a table."""

import pytest

from dsgd_bench import report
from dsgd_bench.analysis.decision.ranking import decide_conditions
from dsgd_bench.analysis.decision.winner_map import winner_map
from dsgd_bench.report.tables import winners as winners_table
from dsgd_bench.report.tables.numbers import TIMES
from tests.support.runs import synthetic
from tests.support.runs.winner_grid import FACTORS, RANKS

pytestmark = pytest.mark.usefixtures("few_figures_in_module")


@pytest.mark.slow
def test_report_has_winner_table_and_figure(tmp_path):
    for kind in ("allreduce", "adpsgd"):
        for n in RANKS:
            for factor in FACTORS:
                trial = synthetic.make_trial(kind, ranks=n, factor=factor, seconds=20.0)
                synthetic.save(synthetic.make_trace(trial), tmp_path / "slow")
    found = report.write_report(tmp_path / "slow")
    assert "slow-winners.png" in {path.name for path in found.files}
    assert f"{winners_table.TITLE}:" in found.terminal(columns=200)
    verdicts = decide_conditions(found.studies[0].configs)  # without verification
    table = winners_table.build_table(winner_map(verdicts))
    assert [column.name for column in table.columns] == [
        "slowdown",
        "ranks 4",
        "ranks 8",
    ]
    assert [row[0] for row in table.cells] == [
        f"{factor} {TIMES}" for factor in (10, 4, 1)
    ]
    assert table.cells[-1][1:] == (f"allreduce 1 {TIMES}?",) * 2
    assert all(cell.startswith("adpsgd ") for cell in table.cells[0][1:])

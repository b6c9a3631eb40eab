"""The winner map: the fastest algorithm in studies that vary two conditions."""

from typing import Any

import pytest

from dsgd_bench import report
from dsgd_bench.analysis import aggregation, winners
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.recommender import ranking
from dsgd_bench.report.figures import winners as winners_figure
from dsgd_bench.report.tables import winners as winners_table
from dsgd_bench.report.tables.numbers import TIMES
from tests.support import synthetic

pytestmark = pytest.mark.usefixtures("few_figures")

RANKS, FACTORS = (4, 8), (1.0, 4.0, 10.0)


def grid_summaries(*kinds, ranks=RANKS, factors=FACTORS, target=0.5):
    runs = [
        synthetic.make_trace(
            synthetic.make_trial(kind, ranks=n, factor=factor, target=target)
        )
        for kind in kinds
        for n in ranks
        for factor in factors
    ]
    return compare_configs(aggregation.group_runs(map(aggregation.summarize, runs)))


@pytest.mark.parametrize("target", [0.5, None])
def test_who_waits_for_nobody_is_first_where_a_worker_is_slow(target):
    found = winners.winner_map(grid_summaries("allreduce", "adpsgd", target=target))
    assert found.keys == ("ranks", "slowdown.factor")
    assert (found.values(0), found.values(1)) == ([4, 8], [1, 4, 10])
    for (_, factor), cell in found.cells.items():
        assert cell.winner == ("adpsgd" if factor > 1 else "allreduce")


def test_the_gain_is_that_of_the_times_per_epoch():
    """Either all wait for the straggler, or the work is done by 3.1 workers."""
    found = winners.winner_map(grid_summaries("allreduce", "adpsgd", target=None))
    own = (
        synthetic.TRANSFER_SECONDS + synthetic.UPDATE_SECONDS + synthetic.OTHER_SECONDS
    )
    slow, fast = 10 * synthetic.COMPUTE_SECONDS + own, synthetic.COMPUTE_SECONDS + own
    expected = (slow / 4) / (1 / (3 / fast + 1 / slow))
    assert found.cells[4, 10.0].speedup == pytest.approx(expected, rel=0.02)


def test_the_nearest_border_is_the_smallest_change():
    found = winners.winner_map(grid_summaries("allreduce", "adpsgd"))
    assert found.nearest_change((4, 10.0)) == ("slowdown.factor", 1.0, "allreduce")
    assert winners_table.describe_border(found, (4, 10.0))[0].startswith(
        "With 4 ranks and a slow"
    )
    assert found.nearest_change((8, 1.0)) == ("slowdown.factor", 4.0, "adpsgd")
    alone = winners.winner_map(
        grid_summaries("allreduce", "adpsgd", factors=(4.0, 10.0))
    )
    assert alone.nearest_change((8, 4.0)) is None


def test_what_would_change_the_verdict_is_another_algorithm_clearly_ahead():
    alone = grid_summaries("allreduce", ranks=(4,), factors=(1.0,))
    uneven = grid_summaries("allreduce", "adpsgd", ranks=(4,), factors=(10.0,))
    assert ranking.leaders(uneven) == ["adpsgd"]
    message = ranking.describe_sensitivity(
        alone, {"a slow worker": uneven, "none": alone}
    )
    assert message == "The winner would be adpsgd with a slow worker."
    message = ranking.describe_sensitivity(uneven, {"more of it": uneven})
    assert message == "The winner is unchanged with more of it."


def test_where_none_reaches_the_target_the_verdict_is_not_said_to_hold():
    here = grid_summaries("allreduce", ranks=(4,), factors=(1.0,))
    never = grid_summaries("allreduce", ranks=(4,), factors=(1.0,), target=1e-9)
    message = ranking.describe_sensitivity(
        here, {"this": here, "that": never, "failures": ()}
    )
    assert message == (
        "The winner is unchanged with this. "
        "No algorithm reaches the target with that, or with failures."
    )


def test_there_is_no_gain_where_the_start_has_reached_the_target():
    found = winners.winner_map(grid_summaries("allreduce", "adpsgd", target=1e3))
    assert {cell.speedup for cell in found.cells.values()} == {None}


@pytest.mark.parametrize(
    "found",
    [
        grid_summaries("allreduce", "adpsgd", ranks=(4,)),
        grid_summaries("adpsgd"),
        grid_summaries("allreduce", "adpsgd")
        + grid_summaries("adpsgd", "allreduce", target=0.4),
    ],
    ids=["one condition", "one algorithm", "another target"],
)
def test_other_studies_have_no_map(found):
    assert winners.winner_map(found) is None


@pytest.mark.slow
def test_the_report_has_the_map_as_table_and_figure(tmp_path):
    for kind in ("allreduce", "adpsgd"):
        for n in RANKS:
            for factor in FACTORS:
                trial = synthetic.make_trial(kind, ranks=n, factor=factor, seconds=20.0)
                synthetic.save(synthetic.make_trace(trial), tmp_path / "slow")
    found = report.write_report(tmp_path / "slow")
    assert "slow-winners.png" in {path.name for path in found.files}
    assert f"slow: {winners_table.TITLE}" in found.terminal(columns=200)
    table = winners_table.build_table(winners_table.study_winner_map(found.studies[0]))
    assert [column.name for column in table.columns] == [
        "slowdown",
        "ranks 4",
        "ranks 8",
    ]
    assert [row[0] for row in table.cells] == [
        f"{factor} {TIMES}" for factor in (10, 4, 1)
    ]
    assert table.cells[-1][1:] == ("allreduce", "allreduce")
    assert all(cell.startswith("adpsgd ") for cell in table.cells[0][1:])


def test_the_figure_names_the_winner_in_every_cell_and_draws_the_border():
    found = winners.winner_map(grid_summaries("allreduce", "adpsgd"))
    figure: Any = winners_figure.plot_winner_map(found)
    (axes,) = figure.axes
    words = [text.get_text().split("\n")[0] for text in axes.texts]
    assert sorted(words) == ["adpsgd"] * 4 + ["allreduce"] * 2
    assert [list(line.get_ydata()) for line in axes.lines] == [[0.5, 0.5]] * 2
    colors = {patch.get_facecolor() for patch in axes.patches}
    assert len(colors) == 3  # a stronger color where a 10x slowdown is avoided
    figure.canvas.draw()

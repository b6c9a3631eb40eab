"""The winner map: the fastest algorithm in studies that vary two conditions."""

import pytest

from dsgd_bench.analysis.decision.ranking import decide_conditions
from dsgd_bench.analysis.decision.winner_map import winner_map
from dsgd_bench.tools.recommender.prediction.border import describe_border
from tests.support.runs import synthetic
from tests.support.runs.winner_grid import grid_summaries

pytestmark = pytest.mark.usefixtures("few_figures_in_module")


def map_winners(configs):
    return winner_map(decide_conditions(configs))


@pytest.mark.parametrize("target", [0.5, None])
def test_asynchronous_algorithm_wins_with_a_straggler(target):
    found = map_winners(grid_summaries("allreduce", "adpsgd", target=target))
    assert found.keys == ("ranks", "slowdown.factor")
    assert (found.values(0), found.values(1)) == ([4, 8], [1, 4, 10])
    for (_, factor), cell in found.cells.items():
        assert cell.winner == ("adpsgd" if factor > 1 else "allreduce")
        assert not cell.is_decided  # by one run


def test_speedup_is_the_ratio_of_times_per_epoch():
    """Either all wait for the straggler, or the work is done by 3.1 workers."""
    found = map_winners(grid_summaries("allreduce", "adpsgd", target=None))
    own = (
        synthetic.TRANSFER_SECONDS + synthetic.UPDATE_SECONDS + synthetic.OTHER_SECONDS
    )
    slow, fast = 10 * synthetic.COMPUTE_SECONDS + own, synthetic.COMPUTE_SECONDS + own
    expected = (slow / 4) / (1 / (3 / fast + 1 / slow))
    assert found.cells[4, 10.0].speedup == pytest.approx(expected, rel=0.02)


def test_the_border_is_the_smallest_change():
    found = map_winners(grid_summaries("allreduce", "adpsgd"))
    (border,) = describe_border(found, (8, 1.0))
    assert border.startswith("With 8 ranks and a slow")
    assert "first changes at a slowdown of 4" in border
    assert border.endswith("where adpsgd wins.")
    alone = map_winners(grid_summaries("allreduce", "adpsgd", factors=(4.0, 10.0)))
    assert describe_border(alone, (8, 4.0))[0].endswith("same winner.")


def test_no_speedup_if_the_initial_model_meets_the_target():
    found = map_winners(grid_summaries("allreduce", "adpsgd", target=1e3))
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
    assert map_winners(found) is None

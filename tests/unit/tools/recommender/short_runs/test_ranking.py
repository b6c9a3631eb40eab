"""The ranking of algorithms and its sensitivity to the conditions."""

import pytest

from dsgd_bench.report.answer import verdict
from dsgd_bench.tools.recommender.short_runs import ranking
from tests.support.runs.winner_grid import grid_summaries

pytestmark = pytest.mark.usefixtures("few_figures_in_module")


def test_sensitivity_names_the_reports_winner():
    alone = grid_summaries("allreduce", ranks=(4,), factors=(1.0,))
    uneven = grid_summaries("allreduce", "adpsgd", ranks=(4,), factors=(10.0,))
    assert ranking.leaders(uneven) == ["adpsgd"]
    assert ranking.describe_winner(uneven) == verdict.decide(uneven)[0].sentence
    message = ranking.describe_sensitivity(
        alone, {"a slow worker": uneven, "none": alone}
    )
    assert message == "The winner would be adpsgd with a slow worker."
    message = ranking.describe_sensitivity(uneven, {"more of it": uneven})
    assert message == "The winner is unchanged with more of it."
    same = grid_summaries("allreduce", ranks=(4,), factors=(1.0,))
    message = ranking.describe_sensitivity(same, dict.fromkeys("abc", same))
    assert message == "The winner is unchanged with a, b or c."


def test_sensitivity_names_conditions_where_all_miss_the_target():
    here = grid_summaries("allreduce", ranks=(4,), factors=(1.0,))
    never = grid_summaries("allreduce", ranks=(4,), factors=(1.0,), target=1e-9)
    message = ranking.describe_sensitivity(
        here, {"this": here, "that": never, "failures": ()}
    )
    assert message == (
        "The winner is unchanged with this. "
        "No algorithm reaches the target with that, or with failures."
    )

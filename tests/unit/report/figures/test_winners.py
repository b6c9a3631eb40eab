"""The winner map as a figure."""

from typing import Any

import pytest

from dsgd_bench.analysis.decision.ranking import decide_conditions
from dsgd_bench.analysis.decision.winner_map import winner_map
from dsgd_bench.report.figures import winners as winners_figure
from tests.support.runs.winner_grid import grid_summaries

pytestmark = pytest.mark.usefixtures("few_figures_in_module")


def test_figure_labels_every_cell_and_draws_borders():
    found = winner_map(decide_conditions(grid_summaries("allreduce", "adpsgd")))
    figure: Any = winners_figure.plot_winner_map(found)
    (axes,) = figure.axes
    words = [text.get_text().split("\n")[0] for text in axes.texts]
    assert sorted(words) == ["AD-PSGD"] * 4 + ["all-reduce"] * 2
    assert [list(line.get_ydata()) for line in axes.lines] == [[0.5, 0.5]] * 2
    colors = {patch.get_facecolor() for patch in axes.patches}
    assert len(colors) == 3  # a stronger color where a 10x slowdown is avoided
    figure.canvas.draw()

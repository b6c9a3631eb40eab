"""The figure of a scaling study."""

from typing import Any

import numpy as np
import pytest

from dsgd_bench.analysis.aggregation import summarize
from dsgd_bench.analysis.metrics.scaling import scaling_curves
from dsgd_bench.report.figures import scaling
from tests.support.runs.report_curves import make_study
from tests.support.runs.scaling_runs import GRADIENTS, WORKERS, make_scaling_runs
from tests.support.runs.scaling_runs import scaling_trace as scaling_run


def test_omits_diverging_runs():
    runs = [scaling_run(n, taken // n) for n in WORKERS for taken in GRADIENTS]
    runs[2].arrays["loss_of_mean"] = np.geomspace(4.0, 1e30, 5)
    study = make_study(map(summarize, runs))
    figure = scaling.FIGURE.draw(scaling.FIGURE.data(study))
    assert 0.1 < figure.axes[0].get_ylim()[1] < 1.0


@pytest.mark.usefixtures("few_figures")
def test_figure_has_a_line_per_worker_count_and_one_guide():
    every = scaling_curves(
        make_scaling_runs() + make_scaling_runs("adpsgd", power=-0.25)
    )
    figure: Any = scaling.plot_scaling(every)
    assert len(figure.axes) == 2 * 3
    for axes in (figure.axes[0], figure.axes[1]):
        *drawn, guide = axes.lines
        assert [list(each.get_xdata()) for each in drawn] == [
            list(GRADIENTS) for _ in WORKERS
        ]
        low, high = np.log(guide.get_xdata()), np.log(guide.get_ydata())
        assert (high[1] - high[0]) / (low[1] - low[0]) == pytest.approx(-0.5)

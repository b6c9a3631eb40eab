"""Excess loss against total gradients: power laws, speedups, table and figure.

On the toy cluster, n workers that take K steps each have a mean excess loss of
`CONSTANT` (n K)^-1/2. Each step takes `STEP` seconds.
"""

from typing import Any

import numpy as np
import pytest

from dsgd_bench.analysis.metrics import scaling
from dsgd_bench.report.figures import scaling as scaling_figure
from tests.support.scaling_runs import (
    GRADIENTS,
    WORKERS,
    scaling_rows,
)


@pytest.mark.usefixtures("few_figures")
def test_figure_has_a_line_per_worker_count_and_one_guide():
    every = scaling.scaling_curves(scaling_rows() + scaling_rows("adpsgd", power=-0.25))
    figure: Any = scaling_figure.plot_scaling(every)
    assert len(figure.axes) == 2 * 3
    for axes in (figure.axes[0], figure.axes[1]):
        *drawn, guide = axes.lines
        assert [list(each.get_xdata()) for each in drawn] == [
            list(GRADIENTS) for _ in WORKERS
        ]
        low, high = np.log(guide.get_xdata()), np.log(guide.get_ydata())
        assert (high[1] - high[0]) / (low[1] - low[0]) == pytest.approx(-0.5)

"""The figure of a scaling study."""

import numpy as np

from dsgd_bench.analysis.aggregation import summarize
from dsgd_bench.report.figures import scaling
from tests.support.report_curves import make_study
from tests.support.scaling_runs import GRADIENTS, WORKERS
from tests.support.scaling_runs import scaling_trace as scaling_run


def test_omits_diverging_runs():
    runs = [scaling_run(n, taken // n) for n in WORKERS for taken in GRADIENTS]
    runs[2].arrays["loss_of_mean"] = np.geomspace(4.0, 1e30, 5)
    study = make_study(map(summarize, runs))
    figure = scaling.FIGURE.draw(scaling.FIGURE.data(study))
    assert 0.1 < figure.axes[0].get_ylim()[1] < 1.0

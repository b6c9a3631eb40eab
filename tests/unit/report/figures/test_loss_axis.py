"""Limits of the loss axis when runs diverge."""

import numpy as np
import pytest

from dsgd_bench.analysis.aggregation import group_runs, summarize
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.report.figures import loss
from tests.support.runs import synthetic

POINTS = 20

DIVERGING = {
    "large": np.geomspace(1.0, 1e3, POINTS),
    "huge": np.geomspace(1.0, 1e307, POINTS),
    "overflow": np.array([1.0, 1e30, np.inf, *[np.nan] * (POINTS - 3)]),
    "negative": np.array([1.0, -1e300, *[np.nan] * (POINTS - 2)]),
}

CONVERGING = {
    "log": np.geomspace(1.0, 0.01, POINTS),
    "linear": np.linspace(1.0, 0.6, POINTS),
    "to zero": np.linspace(1.0, 0.0, POINTS),
    "below zero": np.linspace(-1.0, -3.0, POINTS),
}


def run_with_curve(kind, losses, repeat=0):
    toy = synthetic.make_trace(synthetic.make_trial(kind, repeat=repeat, target=None))
    toy.arrays["loss_of_mean"] = losses
    toy.status = "exhausted" if np.isfinite(losses[-1]) else "diverged"
    return summarize(toy)


def loss_axes(runs):
    return loss.plot_loss(compare_configs(group_runs(runs))).axes[0]


@pytest.mark.parametrize("bad", DIVERGING)
@pytest.mark.parametrize("good", CONVERGING)
@pytest.mark.slow
def test_converging_run_fills_the_axis_despite_a_diverging_one(good, bad):
    losses = CONVERGING[good]
    diverging = DIVERGING[bad] + (losses[0] - 1.0)
    axes = loss_axes(
        [run_with_curve("allreduce", losses), run_with_curve("adpsgd", diverging)]
    )
    to_fraction = axes.transData + axes.transAxes.inverted()
    first, last = to_fraction.transform([(0.0, losses[0]), (0.0, losses[-1])])[:, 1]
    assert 0.0 < last < last + 0.2 < first < 1.0
    for line in axes.lines:
        assert not np.isnan(to_fraction.transform(line.get_xydata())).any()


@pytest.mark.parametrize("bad", DIVERGING)
def test_diverging_repeat_does_not_shorten_the_median_curve(bad):
    runs = [
        run_with_curve("allreduce", CONVERGING["log"], repeat) for repeat in range(4)
    ]
    (median,) = loss_axes([*runs, run_with_curve("allreduce", DIVERGING[bad], 4)]).lines
    assert tuple(median.get_xydata()[-1]) == pytest.approx(runs[0].quality.curve[-1])


def test_axis_has_a_range_if_every_run_diverges():
    axes = loss_axes([run_with_curve("allreduce", DIVERGING["huge"])])
    assert axes.get_ylim() == pytest.approx((0.95, 2.05))

"""Figures of studies in which some runs diverge."""

import numpy as np
import pytest

from dsgd_bench.analysis.aggregation import group_runs, summarize
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.report.figures import loss, performance_profile, scaling
from dsgd_bench.report.study import StudyReport
from dsgd_bench.report.tables import results
from tests.support import synthetic
from tests.unit.analysis.test_scaling_report import GRADIENTS, WORKERS
from tests.unit.analysis.test_scaling_report import run as scaling_run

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
    toy = synthetic.run(synthetic.trial(kind, repeat=repeat, target=None))
    toy.arrays["loss_of_mean"] = losses
    toy.status = "exhausted" if np.isfinite(losses[-1]) else "diverged"
    return summarize(toy)


def make_study(rows):
    lines = tuple(compare_configs(group_runs(rows)))
    return StudyReport(
        "toy", lines, results.results_table(lines), results.details_table(lines), ()
    )


def loss_axes(rows):
    return loss.plot_loss(compare_configs(group_runs(rows))).axes[0]


@pytest.mark.parametrize("bad", DIVERGING)
@pytest.mark.parametrize("good", CONVERGING)
@pytest.mark.slow
def test_the_converging_run_fills_much_of_the_loss_axis(good, bad):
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
def test_one_diverging_repeat_does_not_shorten_the_median(bad):
    rows = [
        run_with_curve("allreduce", CONVERGING["log"], repeat) for repeat in range(4)
    ]
    (median,) = loss_axes([*rows, run_with_curve("allreduce", DIVERGING[bad], 4)]).lines
    assert tuple(median.get_xydata()[-1]) == pytest.approx(rows[0].quality.curve[-1])


def test_the_loss_axis_has_a_range_if_every_run_diverges():
    axes = loss_axes([run_with_curve("allreduce", DIVERGING["huge"])])
    assert axes.get_ylim() == pytest.approx((0.95, 2.05))


def test_a_target_that_the_initial_model_meets_gives_no_performance_profile():
    trials = [synthetic.trial(kind, target=1e3) for kind in ("allreduce", "adpsgd")]
    rows = [summarize(synthetic.run(trial)) for trial in trials]
    assert {row.target.seconds for row in rows} == {0.0}
    assert performance_profile.time_ratios(make_study(rows)) == {}


def test_the_scaling_figure_leaves_out_a_diverging_run():
    runs = [scaling_run(n, taken // n) for n in WORKERS for taken in GRADIENTS]
    runs[2].arrays["loss_of_mean"] = np.geomspace(4.0, 1e30, 5)
    study = make_study(map(summarize, runs))
    figure = scaling.FIGURE.draw(scaling.FIGURE.data(study))
    assert 0.1 < figure.axes[0].get_ylim()[1] < 1.0

"""The figure of loss against time."""

from dataclasses import replace

import numpy as np
import pytest
from matplotlib.colors import to_rgb

from dsgd_bench.analysis.aggregation import group_runs, summarize
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.analysis.decision import verdict
from dsgd_bench.analysis.metrics.run_record import TargetMetrics
from dsgd_bench.report.figures import loss
from dsgd_bench.report.figures.loss import AVERAGE_LABEL, TIME_LABEL
from tests.support.runs import synthetic

TARGET = 0.5


def make_run(kind, crossing, *, budget=4.0, repeat=0, factor=1.0, **fields):
    """Return a run whose average model meets the target at `crossing`, or never."""
    trial = synthetic.make_trial(kind, repeat=repeat, factor=factor, target=TARGET)
    run = summarize(synthetic.make_trace(trial))
    times = np.concatenate([[0.0], np.geomspace(budget / 1e5, budget, 200)])
    losses = 2.0 / (1.0 + 3.0 * times / (crossing or 2.0 * budget))
    target = TargetMetrics()
    if crossing:
        target = TargetMetrics(
            crossing, resolution=0.0, rule="all-workers", free_average=crossing
        )
    return replace(
        run,
        status="reached" if crossing else "exhausted",
        target=replace(target, **fields),
        quality=replace(run.quality, curve=tuple(zip(times, losses, strict=True))),
    )


def draw(*runs, **options):
    return loss.plot_loss(compare_configs(group_runs(runs)), **options)


def marker_positions(axes, label):
    result = [line for line in axes.lines if line.get_label() == label]
    return sorted(tuple(line.get_xydata()[0]) for line in result)


def position(axes, point):
    """Return a point as fractions of the panel's width and height."""
    return (axes.transData + axes.transAxes.inverted()).transform(point)


def legend_labels(figure):
    return [text.get_text() for text in figure.legends[0].get_texts()]


@pytest.mark.parametrize(
    ("rule", "seconds"),
    [("all-reduce", 3.0), ("all-reduce", 9.0), ("median-worker", 0.5)],
)
def test_marks_time_to_target_and_free_average(rule, seconds):
    """A final all-reduce may end after the last point of the curve."""
    figure = draw(make_run("dpsgd", 1.0, seconds=seconds, rule=rule))
    (axes,) = figure.axes
    assert marker_positions(axes, TIME_LABEL) == [(seconds, TARGET)]
    assert marker_positions(axes, AVERAGE_LABEL) == [(1.0, TARGET)]
    assert axes.get_xlim()[1] > max(seconds, 1.0)
    assert legend_labels(figure) == ["D-PSGD", TIME_LABEL, AVERAGE_LABEL]


def test_shared_model_has_one_marker_and_a_miss_has_none():
    figure = draw(make_run("allreduce", 1.0), make_run("dpsgd", None))
    assert marker_positions(figure.axes[0], TIME_LABEL) == [(1.0, TARGET)]
    assert AVERAGE_LABEL not in legend_labels(figure)


def test_legacy_time_is_marked_on_the_curve():
    figure = draw(make_run("dpsgd", 1.0, seconds=3.0, free_average=3.0, legacy=True))
    assert marker_positions(figure.axes[0], TIME_LABEL) == [
        pytest.approx((3.0, 0.2), rel=0.01)
    ]


@pytest.mark.parametrize(
    ("times", "median"),
    [([1.0, 2.0, 3.0, None, None], [3.0]), ([1.0, 2.0, None, None, None], [])],
)
def test_median_marker_counts_a_miss_as_infinite(times, median):
    (axes,) = draw(*(make_run("dpsgd", t, repeat=i) for i, t in enumerate(times))).axes
    assert [time for time, _ in marker_positions(axes, TIME_LABEL)] == median
    (each_run,) = [line for line in axes.lines if line.get_marker() == "|"]
    assert sorted(each_run.get_xdata()) == [time for time in times if time]


@pytest.mark.parametrize("repeats", [1, 4])
@pytest.mark.parametrize("slower", [1.5, 5.0, 30.0, 300.0])
@pytest.mark.parametrize("budget", [400.0, 1e4])
def test_markers_are_readable_with_a_long_budget(budget, slower, repeats):
    runs = [
        make_run(kind, time, budget=budget, repeat=repeat)
        for kind, time in [("adpsgd", 1.0), ("allreduce", slower), ("dpsgd", None)]
        for repeat in range(repeats)
    ]
    (axes,) = draw(*runs).axes
    first, last = (position(axes, mark) for mark in marker_positions(axes, TIME_LABEL))
    assert 0.1 < first[0] < first[0] + 0.15 < last[0] < 0.97
    assert 0.2 < first[1] < 0.5
    assert ("first" in axes.get_xlabel()) == (axes.get_xlim()[1] < budget)
    assert ("log scale" in axes.get_xlabel()) == (axes.get_xscale() != "linear")
    curves = [line for line in axes.lines if len(line.get_xdata()) > 100]
    at_one_second = [np.interp(1.0, *curve.get_data()) for curve in curves]
    assert min(at_one_second) == pytest.approx(TARGET, rel=0.02)


@pytest.mark.parametrize("seconds", [None, 0.0])
def test_shows_whole_run_if_target_is_missed_or_met_at_the_start(seconds):
    (axes,) = draw(make_run("dpsgd", None, seconds=seconds)).axes
    assert 4.0 <= axes.get_xlim()[1] < 4.5
    assert axes.get_xlabel() == "time [s]"


def test_control_is_gray_in_the_background_and_does_not_extend_the_axis():
    figure = draw(
        make_run("independent", 50.0, budget=99.0), make_run("allreduce", 1.0)
    )
    (axes,) = figure.axes
    curves = [line for line in axes.lines if len(line.get_xdata()) > 100]
    control, contender = sorted(curves, key=lambda curve: curve.get_zorder())
    assert np.ptp(to_rgb(control.get_color())) < 0.1
    assert np.ptp(to_rgb(contender.get_color())) > 0.5
    assert "no communication (control)" in legend_labels(figure)
    assert verdict.MAX_CONTROL_RATIO < axes.get_xlim()[1] < 2.0


def test_panels_have_one_time_axis():
    runs = [make_run("allreduce", f, factor=f, budget=4 * f) for f in (1.0, 10.0)]
    calm, slowed = draw(*runs).axes
    assert (calm.get_xlim(), calm.get_xscale()) == (slowed.get_xlim(), "symlog")


def test_phone_layout_has_one_narrow_column():
    runs = [make_run("allreduce", 1.0, factor=factor) for factor in (1.0, 10.0)]
    figure = draw(*runs, phone=True)
    assert figure.axes[0].get_gridspec().get_geometry() == (2, 1)
    assert figure.get_figwidth() < 4.0


@pytest.mark.parametrize("kind", ["dpsgd", "independent"])
def test_open_marker_does_not_cover_the_filled_one(kind):
    (axes,) = draw(make_run(kind, 1.0, seconds=1.01, rule="all-reduce")).axes
    order = {line.get_label(): line.get_zorder() for line in axes.lines}
    assert order[TIME_LABEL] > order[AVERAGE_LABEL]


def test_panel_title_has_case_and_slowdown():
    (line,) = compare_configs(group_runs([make_run("allreduce", 1.0, factor=10.0)]))
    figure = loss.plot_loss([replace(line, case="8 ranks")])
    assert figure.axes[0].get_title() == "8 ranks, 10x on rank 0"


def test_median_of_runs_that_stop_at_the_target_reaches_it():
    runs = []
    for repeat, crossing in enumerate((1.0, 2.0, 3.0, 4.0)):
        run = make_run("dpsgd", crossing, budget=1.01 * crossing, repeat=repeat)
        factors = {**run.trial.factors, "measure.stop_at_target": True}
        runs.append(replace(run, trial=replace(run.trial, factors=factors)))
    (axes,) = draw(*runs).axes
    times, losses = axes.lines[0].get_data()
    assert times[-1] == pytest.approx(3.03)
    assert losses[-1] <= TARGET

"""The figure of every run's loss or metric against time, with its time to target."""

from functools import partial
from math import inf, isclose
from typing import Any, NamedTuple

import matplotlib as mpl
import numpy as np
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.ticker import MaxNLocator

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.display_names import name_label
from dsgd_bench.analysis.labels import format_value
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.report.export.fields import FieldHeading, Record
from dsgd_bench.report.export.records import identity_fields
from dsgd_bench.report.figures import loss_axis, style, time_axis, wrapping
from dsgd_bench.report.figures.drawing import (
    Configs,
    FigureKind,
    add_legend,
    identity,
    label_log_axis,
)
from dsgd_bench.report.figures.target_quantity import LOSS, Quantity, plotted_quantity
from dsgd_bench.report.tables.numbers import format_number

CAPTION = (
    "loss of the average model against time; one line per run, or the median and range"
    " of several. A filled marker is the time to target, including any final"
    " all-reduce. An open marker (free average) is the time at which the average model"
    " met the target, where that differs."
)

PANELS_PER_ROW = 2

PANEL_WIDTH, SINGLE_PANEL_WIDTH, PHONE_PANEL_WIDTH = 4.8, 7.0, 3.5
"""Width of a panel in inches."""

TITLE_CHARACTERS_PER_INCH = 8

LABEL_CHARACTERS = 30
"""Longest line of the vertical axis label that fits beside a panel."""

MIN_RUNS_FOR_MEDIAN = 4
"""Minimum number of runs for drawing the median and range instead of each run."""

MEDIAN_CURVE_POINTS = 200

MARKER_OVERLAP_TOLERANCE = 0.005
"""Relative difference below which a second marker would be hidden by the first."""

TIME_LABEL = "time to target"
AVERAGE_LABEL = "free average"

_MARKER_STYLES: dict[str, dict[str, Any]] = {
    TIME_LABEL: {"markersize": 6, "zorder": 4},
    AVERAGE_LABEL: {"markersize": 6, "zorder": 3, "markerfacecolor": style.BACKGROUND},
}


class TargetMarker(NamedTuple):
    """The position of a time to target in the figure.

    Attributes
    ----------
    seconds : float
        Time to target.
    average : float or None
        Time at which the average model met the target, if that differs from `seconds`.
    value : float
        Vertical position of both markers.
    """

    seconds: float
    average: float | None
    value: float


def has_data(configs: Configs) -> bool:
    """Return whether any loss changes; the ``message`` problem's loss is constant."""
    curves = [run.quality.curve for run in _runs(configs)]
    return any(len({loss for _, loss in curve}) > 1 for curve in curves)


def plot_loss(configs: Configs, *, phone: bool = False) -> Figure:
    """Draw the quantity of the target against time, with one panel per slowdown.

    With `phone`, the panels are narrower and form a single column.
    """
    slowdowns = list(
        dict.fromkeys(config.group.first.trial.slowdown for config in configs)
    )
    columns = 1 if phone else min(len(slowdowns), PANELS_PER_ROW)
    rows = -(-len(slowdowns) // columns)
    width = PANEL_WIDTH if columns > 1 else SINGLE_PANEL_WIDTH
    width = PHONE_PANEL_WIDTH if phone else width
    figure = Figure(
        figsize=(width * columns + 0.4, 2.8 * rows + 0.4), layout="constrained"
    )
    grid = figure.subplots(rows, columns, sharey=True, squeeze=False)
    styles = dict(style.assign_styles([config.algorithm for config in configs]))
    controls = {config.algorithm for config in configs if config.is_control}
    styles |= dict.fromkeys(controls, style.CONTROL_STYLE)
    quantity = plotted_quantity(_runs(configs))
    scale = set_loss_axis(grid[0, 0], configs, quantity)
    for axes, slowdown in zip(grid.flat, slowdowns, strict=False):
        panel_configs = [
            config
            for config in configs
            if config.group.first.trial.slowdown == slowdown
        ]
        set_time_axis(axes, configs, quantity)
        for config in panel_configs:
            _plot_curves(axes, config, styles[config.algorithm], quantity, scale)
            _plot_markers(axes, config, styles[config.algorithm], quantity)
        axes.set_title(_panel_title(panel_configs[0], width))
        _plot_target(axes, panel_configs, quantity)
    for axes in list(grid.flat)[len(slowdowns) :]:
        axes.set_visible(False)
    label = wrapping.fill(f"{quantity.name} of the average model", LABEL_CHARACTERS)
    for axes in grid[:, 0]:
        axes.set_ylabel(f"{label}\n(log scale)" if scale.log else label)
    _add_legend(figure, styles, controls)
    return figure


def _runs(configs: Configs) -> list[RunMetrics]:
    return [run for config in configs for run in config.group.runs]


def _caption(configs: Configs) -> str:
    return plotted_quantity(_runs(configs)).name + CAPTION.removeprefix(LOSS.name)


def _panel_title(config: ConfigSummary, inches: float) -> str:
    """Return the case and slowdown of a panel, wrapped to its width."""
    width = int(TITLE_CHARACTERS_PER_INCH * inches)
    return wrapping.fill(config.place, width, max_lines=3)


def _add_legend(figure: Figure, styles: style.SeriesStyles, controls: set[str]) -> None:
    """Add a legend of the algorithms and of the kinds of markers that were drawn."""
    handles = [
        Line2D(
            [],
            [],
            color=series_style.color,
            linestyle=series_style.dash,
            marker=series_style.marker,
            markersize=4,
            label=f"{name_label(name)} (control)" if name in controls else name,
        )
        for name, series_style in styles.items()
    ]
    drawn = {config.get_label() for axes in figure.axes for config in axes.lines}
    text_color = mpl.rcParams["text.color"]
    handles += [
        Line2D(
            [],
            [],
            label=label,
            linestyle="",
            color=text_color,
            **{"marker": "o", **kind},
        )
        for label, kind in _MARKER_STYLES.items()
        if label in drawn
    ]
    add_legend(figure, handles)


def _plot_curves(
    axes: Axes,
    config: ConfigSummary,
    series_style: style.SeriesStyle,
    quantity: Quantity,
    scale: loss_axis.LossAxis,
) -> None:
    """Draw each run's curve, or the median and range if there are many runs."""
    color, _, dash = series_style
    runs = [run for run in config.group.runs if quantity.curve(run)]
    curves = [_clip_curve(run, quantity, scale) for run in runs]
    if len(curves) >= MIN_RUNS_FOR_MEDIAN:
        times, losses = resample_curves(axes, runs, quantity, scale)
        low, high = losses.min(axis=0), losses.max(axis=0)
        alpha = 0.1 if config.is_control else 0.25
        axes.fill_between(times, low, high, color=color, alpha=alpha, linewidth=0.0)
        curves = [np.array([times, np.median(losses, axis=0)])]
    width, order = (1.1, 1.8) if config.is_control else (1.6, 2.0)
    if config.is_reference:  # thin and on top, so that an equal curve shows beside it
        width, order = 1.0, 2.2
    for times, losses in curves:
        axes.plot(
            times, losses, dash, color=color, alpha=0.8, linewidth=width, zorder=order
        )


def _clip_curve(
    run: RunMetrics, quantity: Quantity, scale: loss_axis.LossAxis
) -> np.ndarray:
    times, values = np.transpose(quantity.curve(run))
    return np.array([times, np.clip(values, *scale.clip_range)])


def resample_curves(
    axes: Axes, runs: list[RunMetrics], quantity: Quantity, scale: loss_axis.LossAxis
) -> tuple[np.ndarray, np.ndarray]:
    """Return common times within the axes, and values of shape (runs, times)."""
    end = min(axes.get_xlim()[1], _median_end(runs, quantity))
    # Sample evenly in screen space, even on a logarithmic scale.
    to_screen = axes.xaxis.get_transform()
    screen_end = to_screen.transform(np.array([end]))[0]
    steps = np.linspace(0.0, screen_end, MEDIAN_CURVE_POINTS)
    times = np.minimum(to_screen.inverted().transform(steps), end)
    worst = scale.clip_range[0 if quantity.higher_is_better else 1]
    resampled = []
    for run in runs:
        knots, values = _clip_curve(run, quantity, scale)
        # A run that stopped at the target keeps its value; a diverged one is the worst.
        last = None if run.stopped_at_target else worst
        resampled.append(np.interp(times, knots, values, right=last))
    return times, np.array(resampled)


def _median_end(runs: list[RunMetrics], quantity: Quantity) -> float:
    """Return the time at which a run used up its budget, or most had stopped early."""
    ends = [(quantity.curve(run)[-1][0], run) for run in runs]
    limits = [
        end
        for end, run in ends
        if run.status != "diverged" and not run.stopped_at_target
    ]
    stops = sorted(end for end, run in ends if run.stopped_at_target)
    limits += stops[len(runs) // 2 :]
    return min(limits, default=max(end for end, _ in ends))


def _crossing(run: RunMetrics, quantity: Quantity) -> TargetMarker | None:
    """Return the position of a run's time to target; None if it missed the target."""
    seconds, average = run.target.seconds, run.target.free_average
    if seconds is None or not quantity.curve(run):
        return None
    if isclose(average or 0.0, seconds, rel_tol=MARKER_OVERLAP_TOLERANCE):
        average = None
    value = quantity.target(run)
    if value is None or run.target.legacy or seconds == 0.0:
        time = seconds if average is None else average
        value = float(np.interp(time, *np.transpose(quantity.curve(run))))
    return TargetMarker(seconds, average, value)


def _crossings(configs: Configs, quantity: Quantity) -> list[TargetMarker]:
    return [marker for run in _runs(configs) if (marker := _crossing(run, quantity))]


def median_crossing(config: ConfigSummary, quantity: Quantity) -> TargetMarker | None:
    """Return the median over all runs, in which a miss counts as an infinite time."""
    crossings, runs = _crossings([config], quantity), config.group.runs
    misses = [inf] * (len(runs) - len(crossings))
    seconds = float(np.median([each.seconds for each in crossings] + misses))
    if seconds == inf:
        return None
    averages = [run.target.free_average for run in runs]
    average = float(np.median([inf if time is None else time for time in averages]))
    return TargetMarker(
        seconds,
        None if average in (seconds, inf) else average,
        float(np.median([each.value for each in crossings])),
    )


def _plot_markers(
    axes: Axes,
    config: ConfigSummary,
    series_style: style.SeriesStyle,
    quantity: Quantity,
) -> None:
    """Mark each time to target, and the average model's crossing where it differs."""
    crossings = _crossings([config], quantity)
    plot = partial(axes.plot, color=series_style.color, linestyle="")
    if len(config.group.runs) >= MIN_RUNS_FOR_MEDIAN and crossings:
        times = [each.seconds for each in crossings]
        plot(times, [each.value for each in crossings], marker="|", markersize=7)
        crossings = [median] if (median := median_crossing(config, quantity)) else []
    for seconds, average, value in crossings:
        marks = [(seconds, TIME_LABEL)]
        if average is not None:
            marks.append((average, AVERAGE_LABEL))
            width = 1.5 if config.is_control else 3.5
            times, values = [average, seconds], [value, value]
            plot(times, values, linestyle="-", linewidth=width, alpha=0.45)
        for time, label in marks:
            kind = {"marker": series_style.marker, **_MARKER_STYLES[label]}
            if config.is_control:
                kind |= {"markersize": 4.5, "zorder": 2.0 + kind["zorder"] / 10}
            plot(time, value, label=label, **kind)


def _plot_target(axes: Axes, configs: Configs, quantity: Quantity) -> None:
    """Draw the target as a labeled dashed line."""
    target = quantity.target(configs[0].group.first)
    if target is None:
        return
    text_color = mpl.rcParams["text.color"]
    axes.axhline(
        target, color=text_color, linewidth=0.9, linestyle=(0, (4, 3)), zorder=1.7
    )
    # On the left, the curves have not yet reached the far side of the line.
    _, height = (axes.transData + axes.transAxes.inverted()).transform((0.0, target))
    is_above = height < 0.88 if quantity.higher_is_better else height <= 0.12
    axes.annotate(
        f"target {format_value(target)}",
        (0.0, target),
        xycoords=("axes fraction", "data"),
        xytext=(3, 4 if is_above else -12),
        textcoords="offset points",
        fontsize=8.5,
    )


def set_time_axis(
    axes: Axes, configs: Configs, quantity: Quantity
) -> time_axis.TimeAxis:
    """Set the limit, scale and label of a time axis for the configurations.

    The axis is fitted to the control only if no other algorithm reaches the target.
    """
    crossings = _crossings(configs, quantity)
    contenders = [config for config in configs if not config.is_control]
    ranked = _crossings(contenders, quantity) or crossings
    ends = [curve[-1][0] for curve in map(quantity.curve, _runs(configs)) if curve]
    end = max([0.0, *ends, *(each.seconds for each in crossings)])
    times = [time for each in ranked for time in (each.seconds, each.average) if time]
    window = time_axis.fit_axis(times, end)
    label = "time [s]"
    if window.linear_until is None:
        axes.xaxis.set_major_locator(MaxNLocator(6, steps=[1, 2, 5, 10]))
    else:
        axes.set_xscale("symlog", linthresh=window.linear_until, linscale=0.5)
        axes.set_xticks(window.ticks, [f"{tick:g}" for tick in window.ticks])
        label += f", log scale above {window.linear_until:g}"
    if window.is_shortened:
        separator = ", " if window.linear_until is None else "\n"
        shown, total = format_number(window.right), format_number(end)
        label += f"{separator}first {shown} s of {total} s"
    axes.set(xlim=(0.0, window.right), xlabel=label)
    return window


def set_loss_axis(
    axes: Axes, configs: Configs, quantity: Quantity
) -> loss_axis.LossAxis:
    """Set the scale and the limits of the vertical axis, which all panels share."""
    runs = _runs(configs)
    targets = {quantity.target(run) for run in runs}
    scale = loss_axis.fit_axis(
        runs,
        [target for target in targets if target is not None],
        [crossing.value for crossing in _crossings(configs, quantity)],
        quantity,
    )
    axes.set(yscale="log" if scale.log else "linear")
    axes.set_ylim(scale.bottom, scale.top)
    if scale.log:
        label_log_axis(axes.yaxis)
    return scale


def records(configs: Configs) -> list[Record]:
    """Return every run's loss, and any metric of its target, at every point."""
    quantity = plotted_quantity(_runs(configs))
    loss_column = quantity.key if quantity.is_loss else LOSS.key
    rows = []
    for config in configs:
        for run in config.group.runs:
            metrics = dict(run.quality.metric_curve)
            for time, loss in run.quality.curve:
                row = identity_fields(config) | {
                    FieldHeading("repeat"): run.trial.repeat,
                    FieldHeading("time", "s"): time,
                    FieldHeading(loss_column, "1"): loss,
                }
                if not quantity.is_loss:
                    row[FieldHeading(quantity.key, "1")] = metrics.get(time)
                rows.append(row)
    return rows


FIGURE = FigureKind(
    "loss",
    _caption,
    plot_loss,
    records,
    identity,
    has_data,
    draw_for_phone=partial(plot_loss, phone=True),
)

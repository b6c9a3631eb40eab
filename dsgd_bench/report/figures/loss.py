"""The figure of every run's loss against time, with its time to target."""

import textwrap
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
from dsgd_bench.analysis.labels import format_value as words
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.report.export.records import FieldHeading, Record, identity_fields
from dsgd_bench.report.figures import loss_axis, time_axis
from dsgd_bench.report.figures import style as looks
from dsgd_bench.report.figures.drawing import Kind, Lines, legend, lines_of, plain_log
from dsgd_bench.report.tables.numbers import number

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

MANY = 4
"""Minimum number of runs for drawing the median and range instead of each run."""

STEPS = 200
"""Number of points of a median curve."""

SAME_TIME = 0.005
"""Relative difference below which a second marker would be hidden by the first."""

CONTROL_LOOK = looks.Look("#8a919c", "o", ":")
"""Style of the no-communication control, which is not ranked."""

TIME_LABEL = "time to target"
LEGACY_LABEL = "time to target (legacy)"
AVERAGE_LABEL = "free average"

_MARKER_STYLES: dict[str, dict[str, Any]] = {
    TIME_LABEL: {"markersize": 6, "zorder": 4},
    LEGACY_LABEL: {"markersize": 7, "zorder": 4, "marker": "x"},
    AVERAGE_LABEL: {"markersize": 6, "zorder": 3, "markerfacecolor": looks.BACKGROUND},
}


class Crossing(NamedTuple):
    """The position of a time to target in the figure.

    Attributes
    ----------
    seconds : float
        Time to target.
    average : float or None
        Time at which the average model met the target, if that differs from `seconds`.
    loss : float
        Vertical position of both markers.
    legacy : bool
        Whether `seconds` uses the legacy definition of time to target.
    """

    seconds: float
    average: float | None
    loss: float
    legacy: bool


def has_data(lines: Lines) -> bool:
    """Return whether any loss changes; the ``message`` problem's loss is constant."""
    curves = [row.quality.curve for line in lines for row in line.group.rows]
    return any(len({loss for _, loss in curve}) > 1 for curve in curves)


def loss_against_time(lines: Lines, *, phone: bool = False) -> Figure:
    """Draw the loss of the average model, with one panel per slowdown.

    With `phone`, the panels are narrower and form a single column.
    """
    slowdowns = list(dict.fromkeys(line.group.first.trial.slowdown for line in lines))
    columns = 1 if phone else min(len(slowdowns), PANELS_PER_ROW)
    rows = -(-len(slowdowns) // columns)
    width = PANEL_WIDTH if columns > 1 else SINGLE_PANEL_WIDTH
    width = PHONE_PANEL_WIDTH if phone else width
    figure = Figure(
        figsize=(width * columns + 0.4, 2.8 * rows + 0.4), layout="constrained"
    )
    grid = figure.subplots(rows, columns, sharey=True, squeeze=False)
    style = dict(looks.series([line.algorithm for line in lines]))
    controls = {line.algorithm for line in lines if line.is_control}
    style |= dict.fromkeys(controls, CONTROL_LOOK)
    scale = _loss_scale(grid[0, 0], lines)
    for axes, slowdown in zip(grid.flat, slowdowns, strict=False):
        chosen = [line for line in lines if line.group.first.trial.slowdown == slowdown]
        window = _time_scale(axes, chosen)
        for line in chosen:
            _curves(axes, line, style[line.algorithm], scale, window)
            _markers(axes, line, style[line.algorithm])
        axes.set_title(_title(chosen[0], width))
        _target(axes, chosen)
    for axes in list(grid.flat)[len(slowdowns) :]:
        axes.set_visible(False)
    for axes in grid[:, 0]:
        axes.set_ylabel("loss of the average model" + "\n(log scale)" * scale.log)
    _legend(figure, style, controls)
    return figure


def _title(line: ConfigSummary, inches: float) -> str:
    """Return the case and slowdown of a panel, wrapped to its width."""
    slowdown = line.group.first.trial.slowdown
    parts = (line.case, "no slowdown" if slowdown == "none" else slowdown)
    width = int(TITLE_CHARACTERS_PER_INCH * inches)
    return textwrap.fill(", ".join(filter(None, parts)), width, max_lines=3)


def _legend(figure: Figure, style: looks.Series, controls: set[str]) -> None:
    """Add a legend of the algorithms and of the kinds of markers that were drawn."""
    handles = [
        Line2D(
            [],
            [],
            color=look.color,
            linestyle=look.dash,
            marker=look.marker,
            markersize=4,
            label=f"{name} (control)" if name in controls else name,
        )
        for name, look in style.items()
    ]
    drawn = {line.get_label() for axes in figure.axes for line in axes.lines}
    ink = mpl.rcParams["text.color"]
    handles += [
        Line2D([], [], label=label, linestyle="", color=ink, **{"marker": "o", **kind})
        for label, kind in _MARKER_STYLES.items()
        if label in drawn
    ]
    legend(figure, handles)


def _curves(
    axes: Axes,
    line: ConfigSummary,
    look: looks.Look,
    scale: loss_axis.LossAxis,
    window: time_axis.TimeAxis,
) -> None:
    """Draw each run's loss curve, or the median and range of `MANY` or more runs."""
    color, _, dash = look
    rows = [row for row in line.group.rows if row.quality.curve]
    runs = [np.array(row.quality.curve).T for row in rows]
    for run in runs:
        np.clip(run[1], *scale.drawable, out=run[1])
    if len(runs) >= MANY:
        # The curve of a diverged run ends early; afterwards it is above all others.
        ends = [row.quality.curve[-1][0] for row in rows if row.status != "diverged"]
        end = min(window.right, min(ends, default=max(run[0][-1] for run in runs)))
        # Sample evenly in screen space, even on a logarithmic scale.
        to_screen = axes.xaxis.get_transform()
        steps = np.linspace(0.0, to_screen.transform(np.array([end]))[0], STEPS)
        times, above = to_screen.inverted().transform(steps), scale.drawable[1]
        times = np.minimum(times, end)
        losses = np.array([np.interp(times, at, of, right=above) for at, of in runs])
        low, high = losses.min(axis=0), losses.max(axis=0)
        alpha = 0.1 if line.is_control else 0.25
        axes.fill_between(times, low, high, color=color, alpha=alpha, linewidth=0.0)
        runs = [np.array([times, np.median(losses, axis=0)])]
    width, order = (1.1, 1.8) if line.is_control else (1.4, 2.0)
    for times, losses in runs:
        axes.plot(
            times, losses, dash, color=color, alpha=0.8, linewidth=width, zorder=order
        )


def _crossing(row: RunMetrics) -> Crossing | None:
    """Return the position of a run's time to target; None if it missed the target."""
    seconds, average = row.target.seconds, row.target.free_average
    if seconds is None or not row.quality.curve:
        return None
    if row.target.legacy or isclose(average or 0.0, seconds, rel_tol=SAME_TIME):
        average = None
    loss = row.trial.factors.get("measure.target.loss")
    if loss is None or row.target.legacy or seconds == 0.0:
        time = seconds if average is None else average
        loss = np.interp(time, *np.transpose(row.quality.curve))
    return Crossing(seconds, average, float(loss), row.target.legacy)


def _crossings(lines: Lines) -> list[Crossing]:
    rows = (row for line in lines for row in line.group.rows)
    return [crossing for row in rows if (crossing := _crossing(row))]


def _median_crossing(line: ConfigSummary) -> Crossing | None:
    """Return the median over all runs, in which a miss counts as an infinite time."""
    crossings, rows = _crossings([line]), line.group.rows
    misses = [inf] * (len(rows) - len(crossings))
    seconds = float(np.median([each.seconds for each in crossings] + misses))
    if seconds == inf:
        return None
    averages = [row.target.free_average for row in rows]
    average = float(np.median([inf if time is None else time for time in averages]))
    legacy = any(each.legacy for each in crossings)
    return Crossing(
        seconds,
        None if average in (seconds, inf) or legacy else average,
        float(np.median([each.loss for each in crossings])),
        legacy,
    )


def _markers(axes: Axes, line: ConfigSummary, look: looks.Look) -> None:
    """Mark each time to target, and the average model's crossing where it differs."""
    crossings = _crossings([line])
    plot = partial(axes.plot, color=look.color, linestyle="")
    if len(line.group.rows) >= MANY and crossings:
        times = [each.seconds for each in crossings]
        plot(times, [each.loss for each in crossings], marker="|", markersize=7)
        crossings = [median] if (median := _median_crossing(line)) else []
    for seconds, average, loss, legacy in crossings:
        marks = [(seconds, LEGACY_LABEL if legacy else TIME_LABEL)]
        if average is not None:
            marks.append((average, AVERAGE_LABEL))
            width = 1.5 if line.is_control else 3.5
            times, losses = [average, seconds], [loss, loss]
            plot(times, losses, linestyle="-", linewidth=width, alpha=0.45)
        for time, label in marks:
            kind = {"marker": look.marker, **_MARKER_STYLES[label]}
            if line.is_control:
                kind |= {"markersize": 4.5, "zorder": 2.0 + kind["zorder"] / 10}
            plot(time, loss, label=label, **kind)


def _target(axes: Axes, lines: Lines) -> None:
    """Draw the target loss as a labeled dashed line."""
    wanted = lines[0].group.first.trial.factors.get("measure.target.loss")
    if wanted is None:
        return
    ink = mpl.rcParams["text.color"]
    axes.axhline(wanted, color=ink, linewidth=0.9, linestyle=(0, (4, 3)), zorder=1.7)
    # Falling curves leave the lower left free, unless the target is at the bottom.
    _, height = (axes.transData + axes.transAxes.inverted()).transform((0.0, wanted))
    axes.annotate(
        f"target {words(wanted)}",
        (0.0, wanted),
        xycoords=("axes fraction", "data"),
        xytext=(3, -12 if height > 0.12 else 4),
        textcoords="offset points",
        fontsize=8.5,
    )


def _time_scale(axes: Axes, lines: Lines) -> time_axis.TimeAxis:
    """Set the limit, scale and label of one panel's time axis.

    The axis is fitted to the control only if no other algorithm reaches the target.
    """
    everything = _crossings(lines)
    ranked = _crossings([line for line in lines if not line.is_control]) or everything
    curves = (row.quality.curve for line in lines for row in line.group.rows)
    ends = [curve[-1][0] for curve in curves if curve]
    end = max([0.0, *ends, *(each.seconds for each in everything)])
    times = [time for each in ranked for time in (each.seconds, each.average) if time]
    window = time_axis.fitted(times, end)
    label = "time [s]"
    if window.linear_until is None:
        axes.xaxis.set_major_locator(MaxNLocator(6, steps=[1, 2, 5, 10]))
    else:
        axes.set_xscale("symlog", linthresh=window.linear_until, linscale=0.5)
        axes.set_xticks(window.ticks, [f"{tick:g}" for tick in window.ticks])
        label += f", log scale above {window.linear_until:g}"
    if window.is_shortened:
        separator = ", " if window.linear_until is None else "\n"
        label += f"{separator}first {number(window.right)} s of {number(end)} s"
    axes.set(xlim=(0.0, window.right), xlabel=label)
    return window


def _loss_scale(axes: Axes, lines: Lines) -> loss_axis.LossAxis:
    """Set the scale and the limits of the loss axis, which all panels share."""
    rows = [row for line in lines for row in line.group.rows]
    targets = {row.trial.factors.get("measure.target.loss") for row in rows}
    scale = loss_axis.fitted(
        rows,
        [loss for loss in targets if loss is not None],
        [crossing.loss for crossing in _crossings(lines)],
    )
    axes.set(yscale="log" if scale.log else "linear")
    axes.set_ylim(scale.bottom, scale.top)
    if scale.log:
        plain_log(axes.yaxis)
    return scale


def records(lines: Lines) -> list[Record]:
    """Return the loss of every run at every evaluation point."""
    return [
        {
            **identity_fields(line),
            FieldHeading("repeat"): row.trial.repeat,
            FieldHeading("time", "s"): time,
            FieldHeading("loss", "1"): loss,
        }
        for line in lines
        for row in line.group.rows
        for time, loss in row.quality.curve
    ]


FIGURE = Kind(
    "loss",
    CAPTION,
    loss_against_time,
    records,
    lines_of,
    has_data,
    draw_for_phone=partial(loss_against_time, phone=True),
)

"""The figure of every run's loss against time."""

import matplotlib as mpl
import numpy as np
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D

from dsgd_bench.analysis.comparison import Line
from dsgd_bench.analysis.labels import text as words
from dsgd_bench.report import looks, loss_axis
from dsgd_bench.report.drawing import Kind, Lines, legend, lines_of, plain_log
from dsgd_bench.report.records import Heading, Record, named

CAPTION = (
    "loss of the average model against time; one line per run, or the median of several"
    " and their range."
)

PANELS_PER_ROW = 2

MANY = 4
"""Runs of a point from which on their range is drawn instead of a line for each."""

STEPS = 200
"""Points of a median."""


def has_data(lines: Lines) -> bool:
    """Say whether there is a loss that changes; that of messages never does."""
    curves = [row.quality.curve for line in lines for row in line.group.rows]
    return any(len({loss for _, loss in curve}) > 1 for curve in curves)


def loss_against_time(lines: Lines) -> Figure:
    """Draw one panel per slowdown: every run's loss of the average model."""
    slowdowns = list(dict.fromkeys(line.group.first.trial.slowdown for line in lines))
    columns = min(len(slowdowns), PANELS_PER_ROW)
    rows = -(-len(slowdowns) // columns)
    size = (4.8 * columns + 0.4, 2.8 * rows + 0.6)
    figure = Figure(figsize=size, layout="constrained")
    grid = figure.subplots(rows, columns, sharey=True, squeeze=False)
    style = looks.series([line.algorithm for line in lines])
    scale = _loss_scale(grid[0, 0], lines)
    for axes, slowdown in zip(grid.flat, slowdowns, strict=False):
        chosen = [line for line in lines if line.group.first.trial.slowdown == slowdown]
        for line in chosen:
            _curves(axes, line, style[line.algorithm], scale)
        name = "no slowdown" if slowdown == "none" else slowdown
        axes.set(title=name, xlim=(0, None))
        _target(axes, chosen)
    figure.supxlabel("time [s]", fontsize="medium")
    for axes in list(grid.flat)[len(slowdowns) :]:
        axes.set_visible(False)
    for axes in grid[:, 0]:
        axes.set_ylabel("loss of the average model" + " (log scale)" * scale.log)
    handles = [
        Line2D([], [], color=look.color, linestyle=look.dash, label=name)
        for name, look in style.items()
    ]
    dot = {"marker": "o", "linestyle": "", "color": "gray"}
    if any(line.group.reached for line in lines):
        handles.append(Line2D([], [], label="target reached", **dot))  # type: ignore[arg-type]
    legend(figure, handles)
    return figure


def _curves(
    axes: Axes, line: Line, look: looks.Look, scale: loss_axis.LossAxis
) -> None:
    """Draw every run; of many, the median and the range at each time."""
    color, _, dash = look
    rows = [row for row in line.group.rows if row.quality.curve]
    runs = [np.array(row.quality.curve).T for row in rows]
    for run in runs:
        np.clip(run[1], *scale.drawable, out=run[1])
    if len(runs) >= MANY:
        # The curve of a diverged run ends early; afterwards it is above all others.
        ends = [row.quality.curve[-1][0] for row in rows if row.status != "diverged"]
        end = min(ends, default=max(run[0][-1] for run in runs))
        times, above = np.linspace(0.0, end, STEPS), scale.drawable[1]
        losses = np.array([np.interp(times, at, of, right=above) for at, of in runs])
        low, high = losses.min(axis=0), losses.max(axis=0)
        axes.fill_between(times, low, high, color=color, alpha=0.25, linewidth=0.0)
        runs = [np.array([times, np.median(losses, axis=0)])]
    for times, losses in runs:
        axes.plot(times, losses, dash, color=color, alpha=0.75, linewidth=1.3)
    for row in line.group.rows:
        for time, loss in row.quality.curve:
            if time == row.target.seconds:
                axes.plot(time, loss, "o", color=color, markersize=5)


def _target(axes: Axes, lines: Lines) -> None:
    """Draw the target loss as a dashed line with its name above."""
    wanted = lines[0].group.first.trial.factors.get("measure.target.loss")
    if wanted is None:
        return
    ink = mpl.rcParams["text.color"]
    axes.axhline(wanted, color=ink, linewidth=0.9, linestyle=(0, (4, 3)))
    axes.annotate(
        f"target {words(wanted)}",
        (1.0, wanted),
        xycoords=("axes fraction", "data"),
        xytext=(0, 3),
        textcoords="offset points",
        ha="right",
        fontsize=8.5,
    )


def _loss_scale(axes: Axes, lines: Lines) -> loss_axis.LossAxis:
    """Set the scale and the limits of the loss axis, which all panels share."""
    rows = [row for line in lines for row in line.group.rows]
    targets = {row.trial.factors.get("measure.target.loss") for row in rows}
    scale = loss_axis.fitted(rows, [loss for loss in targets if loss is not None])
    axes.set(yscale="log" if scale.log else "linear")
    axes.set_ylim(scale.bottom, scale.top)
    if scale.log:
        plain_log(axes.yaxis)
    return scale


def records(lines: Lines) -> list[Record]:
    """Return the loss of every run at every evaluation point."""
    return [
        {
            **named(line),
            Heading("repeat"): row.trial.repeat,
            Heading("time", "s"): time,
            Heading("loss", "1"): loss,
        }
        for line in lines
        for row in line.group.rows
        for time, loss in row.quality.curve
    ]


FIGURE = Kind("loss", CAPTION, loss_against_time, records, lines_of, has_data)

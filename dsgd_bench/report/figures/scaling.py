"""Figure for scaling studies: excess loss versus total gradients, and speedup."""

from collections.abc import Sequence
from itertools import groupby
from typing import Any

import matplotlib as mpl
import numpy as np
from matplotlib.axes import Axes
from matplotlib.colors import to_hex
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.ticker import FuncFormatter, NullFormatter

from dsgd_bench.analysis.metrics.run_record import Metric
from dsgd_bench.analysis.metrics.scaling import (
    ScalingCurve,
    average_model_excess,
    local_model_excess,
    reference_curve,
    scaling_curves,
    speedup,
)
from dsgd_bench.report.export.records import FieldHeading, Record
from dsgd_bench.report.figures import style as looks
from dsgd_bench.report.figures.drawing import Kind, legend
from dsgd_bench.report.figures.loss_axis import is_diverging
from dsgd_bench.report.study import Study

CAPTION = (
    "excess loss, averaged over the run, against the total number of gradients, for"
    " the average model (top) and the local models (bottom). Right: speedup in steps"
    " per worker and in time to reach the same excess loss. Diverging runs are omitted."
)
Style = dict[int, dict[str, Any]]
"""Line properties for each worker count."""

KINDS = {"average model": average_model_excess, "local models": local_model_excess}
"""The excess loss metric of each row of panels, keyed by its label."""


def excess_against_gradients(curves: Sequence[ScalingCurve]) -> Figure:
    """Draw one column of panels per algorithm, with one line per worker count."""
    columns = [list(same) for _, same in groupby(curves, lambda each: each.algorithm)]
    style = _style(curves)
    figure = Figure(figsize=(2.3 * len(columns) + 3.6, 6.0), layout="constrained")
    grid = figure.subplots(2, len(columns) + 1)
    for panels, (kind, of) in zip(grid, KINDS.items(), strict=True):
        for axes, same in zip(panels, columns, strict=False):
            axes.sharex(grid[0, 0])
            axes.sharey(panels[0])
            _panel(axes, same, of, style)
            _guide(axes, curves)
            axes.label_outer()
        panels[0].set_ylabel(f"excess loss, {kind}")
    for axes, same in zip(grid[0], columns, strict=False):
        axes.set_title(same[0].algorithm)
    for axes in grid[1, :-1]:
        axes.set_xlabel("total gradients n K")
    _speedups(grid[:, -1], columns)
    legend(figure, _legend(style))
    return figure


def _style(curves: Sequence[ScalingCurve]) -> Style:
    """Return a style per worker count, darker and with smaller markers as it grows.

    The different sizes keep markers visible where they coincide, as theory predicts.
    """
    numbers = sorted({each.workers for each in curves})
    shades = mpl.colormaps["viridis_r"](np.linspace(0.1, 1.0, len(numbers)))
    sizes = np.linspace(10.0, 3.0, len(numbers))
    return {
        workers: {"color": to_hex(shade), "marker": "o", "markersize": size}
        for workers, shade, size in zip(numbers, shades, sizes, strict=True)
    }


def _panel(axes: Axes, same: Sequence[ScalingCurve], of: Metric, style: Style) -> None:
    for curve in same:
        axes.plot(curve.gradients, curve.excess(of), **style[curve.workers])
    _logarithmic(axes)


def _logarithmic(axes: Axes) -> None:
    """Make both axes logarithmic, with labels only at powers of ten."""
    axes.set(xscale="log", yscale="log")
    for axis in (axes.xaxis, axes.yaxis):
        axis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:g}"))
        axis.set_minor_formatter(NullFormatter())


def _guide(axes: Axes, curves: Sequence[ScalingCurve]) -> None:
    """Draw a 1 / sqrt(n K) guide line through the reference curve's last run."""
    last = reference_curve(curves).rows[-1]
    taken = [count for curve in curves for count in curve.gradients]
    ends = np.array([min(taken), max(taken)])
    heights = (last.quality.excess or 0.0) * np.sqrt(last.times.gradients / ends)
    axes.plot(ends, heights, "--", color=mpl.rcParams["text.color"], linewidth=1)


def _speedups(
    panels: Sequence[Axes], columns: Sequence[Sequence[ScalingCurve]]
) -> None:
    """Draw each algorithm's speedup in steps (top panel) and in time (bottom panel)."""
    every = [curve for same in columns for curve in same]
    style = looks.series([same[0].algorithm for same in columns])
    numbers = sorted({curve.workers for curve in every})
    ideal = [workers / numbers[0] for workers in numbers]
    for axes, what in zip(panels, ("steps", "seconds"), strict=True):
        axes.plot(numbers, ideal, "--", color=mpl.rcParams["text.color"], linewidth=1)
        for same in columns:
            known = [(each.workers, speedup(each, every, what)) for each in same]
            points = [(workers, times) for workers, times in known if times]
            look = style[same[0].algorithm]
            axes.plot(
                [workers for workers, _ in points],
                [times for _, times in points],
                look.dash,
                color=look.color,
                marker=look.marker,
                markersize=5,
                label=same[0].algorithm,
            )
        _logarithmic(axes)
        axes.set_ylabel(f"speedup in {what}")
    panels[0].set_title("At equal excess loss")
    panels[1].set_xlabel("workers n")
    panels[0].legend(fontsize="small")


def _legend(style: Style) -> list[Line2D]:
    handles = [
        Line2D([], [], label=f"n = {workers}", **look)
        for workers, look in style.items()
    ]
    ink = mpl.rcParams["text.color"]
    guide = "theory: 1/\N{SQUARE ROOT}(nK), and speedup n"
    return [*handles, Line2D([], [], color=ink, linestyle="--", label=guide)]


def _curves(study: Study) -> list[ScalingCurve]:
    """Return the curves without diverging runs, which would flatten all others."""
    return scaling_curves([row for row in study.rows if not is_diverging(row)])


def records(curves: Sequence[ScalingCurve]) -> list[Record]:
    """Return the excess loss of every run, and the speedup of its curve."""
    return [
        {
            FieldHeading("algorithm"): curve.algorithm,
            FieldHeading("workers"): curve.workers,
            FieldHeading("gradients", "count"): row.times.gradients,
            FieldHeading("excess", "1"): average_model_excess(row),
            FieldHeading("own_excess", "1"): local_model_excess(row),
            FieldHeading("speedup_steps", "1"): speedup(curve, curves, "steps"),
            FieldHeading("speedup_seconds", "1"): speedup(curve, curves, "seconds"),
        }
        for curve in curves
        for row in curve.rows
    ]


FIGURE = Kind("scaling", CAPTION, excess_against_gradients, records, _curves)

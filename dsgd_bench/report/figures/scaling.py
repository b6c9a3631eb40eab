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

from dsgd_bench.analysis.display_names import name_label
from dsgd_bench.analysis.metrics.scaling import (
    ScalingCurve,
    average_model_excess,
    local_model_excess,
    reference_curve,
    scaling_curves,
    speedup,
)
from dsgd_bench.report.export.fields import FieldHeading, Record
from dsgd_bench.report.figures import style
from dsgd_bench.report.figures.drawing import FigureKind, add_legend
from dsgd_bench.report.figures.loss_axis import is_diverging
from dsgd_bench.report.study import StudyReport

CAPTION = (
    "excess loss, averaged over the run, against the total number of gradients, for"
    " the average model (top) and the local models (bottom). Right: speedup in steps"
    " per worker and in time to reach the same excess loss. Diverging runs are omitted."
)
WorkerCountStyles = dict[int, dict[str, Any]]
"""Line properties for each worker count."""

PANEL_METRICS = {
    "average model": average_model_excess,
    "local models": local_model_excess,
}
"""The excess loss metric of each row of panels, keyed by its label."""


def plot_scaling(curves: Sequence[ScalingCurve]) -> Figure:
    """Draw one column of panels per algorithm, with one line per worker count."""
    columns = [
        list(algorithm_curves)
        for _, algorithm_curves in groupby(curves, lambda each: each.algorithm)
    ]
    styles = _worker_count_styles(curves)
    figure = Figure(figsize=(2.3 * len(columns) + 3.6, 6.0), layout="constrained")
    grid = figure.subplots(2, len(columns) + 1)
    for panels, (kind, metric) in zip(grid, PANEL_METRICS.items(), strict=True):
        for axes, algorithm_curves in zip(panels, columns, strict=False):
            axes.sharex(grid[0, 0])
            axes.sharey(panels[0])
            for curve in algorithm_curves:
                axes.plot(
                    curve.gradients, curve.excess(metric), **styles[curve.workers]
                )
            _set_log_scales(axes)
            _plot_theory(axes, curves)
            axes.label_outer()
        panels[0].set_ylabel(f"excess loss, {kind}")
    for axes, algorithm_curves in zip(grid[0], columns, strict=False):
        axes.set_title(name_label(algorithm_curves[0].algorithm))
    for axes in grid[1, :-1]:
        axes.set_xlabel("total gradients n K")
    _plot_speedups(grid[:, -1], columns)

    handles = [
        Line2D([], [], label=f"n = {workers}", **series_style)
        for workers, series_style in styles.items()
    ]
    text_color = mpl.rcParams["text.color"]
    guide = "theory: 1/\N{SQUARE ROOT}(nK), and speedup n"
    handles.append(Line2D([], [], color=text_color, linestyle="--", label=guide))
    add_legend(figure, handles)
    return figure


def _worker_count_styles(curves: Sequence[ScalingCurve]) -> WorkerCountStyles:
    """Return a style per worker count, darker and with smaller markers as it grows.

    The different sizes keep markers visible where they coincide, as theory predicts.
    """
    worker_counts = sorted({each.workers for each in curves})
    shades = mpl.colormaps["viridis_r"](np.linspace(0.1, 1.0, len(worker_counts)))
    sizes = np.linspace(10.0, 3.0, len(worker_counts))
    return {
        workers: {"color": to_hex(shade), "marker": "o", "markersize": size}
        for workers, shade, size in zip(worker_counts, shades, sizes, strict=True)
    }


def _set_log_scales(axes: Axes) -> None:
    """Make both axes logarithmic, with labels only at powers of ten."""
    axes.set(xscale="log", yscale="log")
    for axis in (axes.xaxis, axes.yaxis):
        axis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:g}"))
        axis.set_minor_formatter(NullFormatter())


def _plot_theory(axes: Axes, curves: Sequence[ScalingCurve]) -> None:
    """Draw a 1 / sqrt(n K) guide line through the reference curve's last run."""
    last = reference_curve(curves).runs[-1]
    counts = [count for curve in curves for count in curve.gradients]
    ends = np.array([min(counts), max(counts)])
    heights = (last.quality.excess or 0.0) * np.sqrt(last.times.gradients / ends)
    axes.plot(ends, heights, "--", color=mpl.rcParams["text.color"], linewidth=1)


def _plot_speedups(
    panels: Sequence[Axes], columns: Sequence[Sequence[ScalingCurve]]
) -> None:
    """Draw each algorithm's speedup in steps (top panel) and in time (bottom panel)."""
    all_curves = [curve for algorithm_curves in columns for curve in algorithm_curves]
    styles = style.assign_styles(
        [algorithm_curves[0].algorithm for algorithm_curves in columns]
    )
    worker_counts = sorted({curve.workers for curve in all_curves})
    ideal = [workers / worker_counts[0] for workers in worker_counts]
    for axes, quantity in zip(panels, ("steps", "seconds"), strict=True):
        axes.plot(
            worker_counts, ideal, "--", color=mpl.rcParams["text.color"], linewidth=1
        )
        for algorithm_curves in columns:
            known = [
                (each.workers, speedup(each, all_curves, quantity))
                for each in algorithm_curves
            ]
            points = [(workers, factor) for workers, factor in known if factor]
            series_style = styles[algorithm_curves[0].algorithm]
            axes.plot(
                [workers for workers, _ in points],
                [factor for _, factor in points],
                series_style.dash,
                color=series_style.color,
                marker=series_style.marker,
                markersize=5,
                label=name_label(algorithm_curves[0].algorithm),
            )
        _set_log_scales(axes)
        axes.set_ylabel(f"speedup in {quantity}")
    panels[0].set_title("At equal excess loss")
    panels[1].set_xlabel("workers n")
    panels[0].legend(fontsize="small")


def _stable_curves(study: StudyReport) -> list[ScalingCurve]:
    """Return the curves without diverging runs, which would flatten all others."""
    return scaling_curves([run for run in study.rows if not is_diverging(run)])


def records(curves: Sequence[ScalingCurve]) -> list[Record]:
    """Return the excess loss of every run, and the speedup of its curve."""
    return [
        {
            FieldHeading("algorithm"): curve.algorithm,
            FieldHeading("workers"): curve.workers,
            FieldHeading("gradients", "count"): run.times.gradients,
            FieldHeading("excess", "1"): average_model_excess(run),
            FieldHeading("own_excess", "1"): local_model_excess(run),
            FieldHeading("speedup_steps", "1"): speedup(curve, curves, "steps"),
            FieldHeading("speedup_seconds", "1"): speedup(curve, curves, "seconds"),
        }
        for curve in curves
        for run in curve.runs
    ]


FIGURE = FigureKind("scaling", CAPTION, plot_scaling, records, _stable_curves)

"""Figure of the baseline's loss against samples, with each sample factor read off."""

import math
import statistics
from collections.abc import Sequence

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import EngFormatter

from dsgd_bench.io.escape import printable
from dsgd_bench.report.figures import drawing, style
from dsgd_bench.tools.sample_factors.results import BaselineCurve, SampleFactor

WIDTH_INCHES, PANEL_INCHES, LABEL_INCHES = 10.0, 4.2, 0.21
"""Width of the figure, smallest height of a panel, and height of one label."""

MAX_LABELS = 24
"""Rows of a baseline above which its main condition gets a panel of its own."""


def draw(curves: Sequence[BaselineCurve]) -> Figure:
    """Draw one panel per baseline, or two if it has many rows."""
    curves = [part for curve in curves for part in _split(curve)]
    heights = [max(PANEL_INCHES, 1 + LABEL_INCHES * len(c.rows)) for c in curves]
    figure = Figure(figsize=(WIDTH_INCHES, sum(heights)), layout="constrained")
    panels = figure.subplots(len(curves), squeeze=False, height_ratios=heights)
    styles = style.assign_styles([row.algorithm for c in curves for row in c.rows])
    for axes, curve in zip(panels[:, 0], curves, strict=True):
        _draw_baseline(axes, curve)
        losses = [(row.validation_loss, row) for row in curve.rows]
        drawn = [(loss, row) for loss, row in losses if loss is not None]
        drawn.sort(key=lambda pair: pair[0])
        for loss, row in drawn:
            _draw_reading(axes, curve, row, loss, styles[row.algorithm])
        _add_labels(axes, drawn, styles, _has_one_condition(curve.rows))
    return figure


def _split(curve: BaselineCurve) -> list[BaselineCurve]:
    """Separate the baseline's workers without a slowdown from the other conditions."""
    if len(curve.rows) <= MAX_LABELS:
        return [curve]
    main: list[SampleFactor] = []
    others: list[SampleFactor] = []
    for row in curve.rows:
        is_main = (row.workers, row.slowdown) == (row.baseline_workers, "none")
        (main if is_main else others).append(row)
    return [curve._replace(rows=rows) for rows in (main, others) if rows]


def _has_one_condition(rows: Sequence[SampleFactor]) -> bool:
    """Return whether the labels tell the rows apart, and all have the same machine."""
    labels, machines = zip(
        *((row.label, (row.workers, row.slowdown)) for row in rows), strict=True
    )
    return len(set(machines)) == 1 and len(set(labels)) == len(labels)


def _draw_baseline(axes: Axes, curve: BaselineCurve) -> None:
    row, color = curve.rows[0], style.TEXT_COLOR
    means = [statistics.fmean(losses) for losses in curve.losses]
    low, high = ([end(losses) for losses in curve.losses] for end in (min, max))
    axes.plot(curve.samples, means, "o-", color=color, label="tuned AllReduce-SGD")
    axes.fill_between(
        curve.samples, low, high, color=color, alpha=0.1, lw=0, label="range of seeds"
    )
    axes.set(xscale="log", xlabel="samples", ylabel="final validation loss")
    drawing.label_log_axis(axes.xaxis)
    axes.xaxis.set_major_formatter(EngFormatter(sep=""))
    title = f"{row.problem}, {row.steps:,} steps, global batch {row.global_batch:,}"
    if _has_one_condition(curve.rows):
        title += f", {row.workers} workers"
        title += f", {row.slowdown}" * (row.slowdown != "none")
    axes.set_title(printable(f"Sample factors: {title}"))
    axes.plot([], [], "|-", color=color, label="95 % interval of equivalent samples")
    axes.legend(loc="lower left")


def _draw_reading(
    axes: Axes,
    curve: BaselineCurve,
    row: SampleFactor,
    loss: float,
    series: style.SeriesStyle,
) -> None:
    """Draw a line from an algorithm's result to the baseline, with its interval."""

    def position(factor: float | None) -> float:
        samples = row.samples / factor if factor else math.inf
        return min(max(samples, curve.samples[0]), curve.samples[-1])

    ends = position(row.sample_factor_high), position(row.sample_factor_low)
    crossing = position(row.sample_factor or row.sample_factor_high)
    if row.status == "below":
        crossing = curve.samples[-1]
    axes.plot([crossing, row.samples], [loss, loss], ":", color=series.color, lw=1)
    axes.plot(ends, [loss, loss], "|-", color=series.color)
    axes.plot(row.samples, loss, marker=series.marker, color=series.color)


def _add_labels(
    axes: Axes,
    drawn: Sequence[tuple[float, SampleFactor]],
    styles: style.SeriesStyles,
    has_one_condition: bool,
) -> None:
    """Label the results beside the panel, evenly spaced in the order of their loss."""
    for index, (loss, row) in enumerate(drawn):
        color = styles[row.algorithm].color
        condition = f" ({row.condition})" * bool(
            row.condition and not has_one_condition
        )
        axes.annotate(
            printable(f"{row.factor_text}  {row.label}{condition}"),
            (row.samples, loss),
            (1.08, (index + 0.5) / len(drawn)),
            textcoords="axes fraction",
            va="center",
            fontsize=8.5,
            arrowprops={
                "arrowstyle": "-",
                "color": color,
                "lw": 0.6,
                "relpos": (0, 0.5),
            },
        )

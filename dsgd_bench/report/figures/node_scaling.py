"""Figure of a sweep over node counts: time to target and throughput."""

from collections.abc import Callable, Sequence
from math import inf
from typing import Any, NamedTuple, cast

import matplotlib as mpl
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import NullLocator
from matplotlib.transforms import offset_copy

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.size_sweeps import SizeSweep, find_size_sweeps
from dsgd_bench.analysis.stats.medians import Estimate, estimate
from dsgd_bench.analysis.winners import median_of_all_runs
from dsgd_bench.report.export.fields import FieldHeading, Record
from dsgd_bench.report.export.records import estimate_fields, identity_fields
from dsgd_bench.report.figures import style
from dsgd_bench.report.figures.drawing import FigureKind, add_legend, label_log_axis
from dsgd_bench.report.study import StudyReport

MAX_ROWS = 8
"""Number of conditions that are drawn; the CSV file has all of them."""

MISS_SPACING = 8.0
"""Distance in points between the markers of missed targets at one size."""


def time_to_target(config: ConfigSummary) -> Estimate | None:
    """Return the time to target; None if it was missed, or met at the start."""
    return (
        config.group.time_to_target if 0.0 < median_of_all_runs(config) < inf else None
    )


def throughput(config: ConfigSummary) -> Estimate | None:
    """Return the samples per second of all workers together."""
    return estimate(config.group.values(lambda run: run.times.samples_per_second))


class ScaledQuantity(NamedTuple):
    """A column of panels; ideally its values are proportional to size^exponent."""

    label: str
    measure: Callable[[ConfigSummary], Estimate | None]
    exponent: int


QUANTITIES = (
    ScaledQuantity("time to target [s]", time_to_target, -1),
    ScaledQuantity("throughput [samples/s]", throughput, 1),
)


def plot_sweeps(sweeps: Sequence[SizeSweep]) -> Figure:
    """Draw one row of panels per condition, with one line per algorithm."""
    sweeps = sweeps[:MAX_ROWS]
    configs = [config for sweep in sweeps for _, config in sweep.points]
    quantities = [each for each in QUANTITIES if any(map(each.measure, configs))]
    styles = style.assign_styles([config.algorithm for config in configs])
    size = (1.0 + 4.5 * len(quantities), 0.5 + 3.3 * len(sweeps))
    figure = Figure(figsize=size, layout="constrained")
    grid = figure.subplots(len(sweeps), len(quantities), squeeze=False)
    for panels, sweep in zip(grid, sweeps, strict=True):
        panels[0].set_title(sweep.name, wrap=True, pad=10)
        for axes, quantity in zip(panels, quantities, strict=True):
            _plot_panel(axes, sweep, quantity, styles)
    lines = {str(line.get_label()): line for axes in grid.flat for line in axes.lines}
    lines = {
        name: line for name, line in lines.items() if not name.startswith("_child")
    }
    add_legend(figure, list(lines.values()), list(lines))
    return figure


def _plot_panel(
    axes: Axes, sweep: SizeSweep, quantity: ScaledQuantity, styles: style.SeriesStyles
) -> None:
    points = [
        (size, config, value)
        for size, config in sweep.points
        if (value := quantity.measure(config))
    ]
    if not points:
        axes.text(0.5, 0.5, "no time to target", ha="center", transform=axes.transAxes)
        axes.set_axis_off()
        return
    for name in dict.fromkeys(config.algorithm for _, config, _ in points):
        series = {n: value for n, config, value in points if config.algorithm == name}
        color, marker, dash = styles[name]
        medians = [each.value for each in series.values()]
        axes.plot(
            list(series), medians, color=color, marker=marker, ls=dash, label=name
        )
        for size, each in series.items():
            high = each.high if each.high < inf else each.value
            axes.vlines(size, each.low, high, color=color, linewidth=1)
    if unexercised := [(n, y.value) for n, each, y in points if each.unfinished_phase]:
        axes.plot(
            *zip(*unexercised, strict=True),
            "x",
            color=mpl.rcParams["text.color"],
            markersize=12,
            label="still in warm-up or first period",
        )
    first, _, best = min(
        points, key=lambda p: (p[0], not p[1].can_win, -quantity.exponent * p[2].value)
    )
    linear = [best.value * (size / first) ** quantity.exponent for size in sweep.sizes]
    color = mpl.rcParams["text.color"]
    axes.plot(sweep.sizes, linear, "--", color=color, lw=1, label="linear scaling")
    axes.set(xscale="log", yscale="log", xlabel=sweep.unit, ylabel=quantity.label)
    axes.set_xticks(sweep.sizes, list(map(str, sweep.sizes)))
    axes.xaxis.set_minor_locator(NullLocator())
    label_log_axis(axes.yaxis)
    if quantity.measure is time_to_target:
        _mark_misses(axes, sweep, styles)


def _mark_misses(axes: Axes, sweep: SizeSweep, styles: style.SeriesStyles) -> None:
    """Mark the algorithms that missed the target, side by side above the panel."""
    missed: dict[int, list[str]] = {}
    for size, config in sweep.points:
        if config.group.first.trial.target and median_of_all_runs(config) == inf:
            missed.setdefault(size, []).append(config.algorithm)
    for size, names in missed.items():
        # The markers of the outermost sizes stay within the panel's width.
        anchor = {sweep.sizes[0]: 0.0, sweep.sizes[-1]: 1.0}.get(size, 0.5)
        for index, name in enumerate(names):
            shift = MISS_SPACING * (index - anchor * (len(names) - 1))
            place = offset_copy(
                axes.get_xaxis_transform(),
                cast(Figure, axes.figure),
                shift,
                units="points",
            )
            color, marker, _ = styles[name]
            look: dict[str, Any] = {
                "color": color,
                "marker": marker,
                "fillstyle": "none",
                "ls": "",
            }
            axes.plot(size, 1.0, transform=place, clip_on=False, scaley=False, **look)
    if missed:
        color = mpl.rcParams["text.color"]
        axes.plot([], [], "o", color=color, fillstyle="none", label="missed the target")


def caption(sweeps: Sequence[SizeSweep]) -> str:
    """Return the caption, which counts the conditions that are not drawn."""
    omitted = len(sweeps) - MAX_ROWS
    return (
        "scaling with the size of the job, on logarithmic axes. The dashed line scales"
        " the best result at the smallest size linearly. A single slow rank matters"
        " less in a larger job, so an algorithm can beat that line. Bars are confidence"
        " intervals, or ranges below 6 runs; open markers above a panel missed the"
        " target."
    ) + f" The CSV file has {omitted} more conditions." * (omitted > 0)


def records(sweeps: Sequence[SizeSweep]) -> list[Record]:
    """Return the size, time to target and throughput of each configuration."""
    return [
        {
            FieldHeading("case"): config.case,
            **identity_fields(config),
            FieldHeading("ranks"): config.group.first.trial.ranks,
            FieldHeading("nodes"): size if sweep.unit == "nodes" else None,
            **estimate_fields("sustained_time_to_target", "s", time_to_target(config)),
            **estimate_fields("throughput", "1/s", throughput(config)),
        }
        for sweep in sweeps
        for size, config in sweep.points
    ]


FIGURE: FigureKind[StudyReport] = FigureKind(
    "nodes", caption, plot_sweeps, records, lambda s: find_size_sweeps(s.configs)
)

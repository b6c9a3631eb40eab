"""Key figure of the loss, or the target's other quantity, against time."""

from collections.abc import Iterator, Sequence
from itertools import chain
from math import inf
from typing import Any

import numpy as np
from matplotlib.axes import Axes
from numpy.lib.stride_tricks import sliding_window_view

from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.report.answer.grid import REACHED
from dsgd_bench.report.export.fields import FieldHeading, Record
from dsgd_bench.report.figures import loss, style, wrapping
from dsgd_bench.report.figures.key import cells as grid
from dsgd_bench.report.figures.key.cells import Cell, Cells
from dsgd_bench.report.figures.key.panels import (
    KeyFigure,
    Panels,
    add_note,
    has_repeats,
    style_lines,
)
from dsgd_bench.report.figures.loss_axis import LossAxis
from dsgd_bench.report.figures.target_quantity import Quantity, plotted_quantity

SMOOTHED_POINTS = 11
"""Window of the running median, of the `loss.MEDIAN_CURVE_POINTS` of a curve."""

TIME_HEADROOM, MAX_TIME_RANGE = 1.15, 20.0
"""Length of a time axis, as a multiple of the last and at most of the first time."""

MARKED_PROGRESS = 0.15, 0.6
"""The part of the way to the target over which the curves' open markers are spread, so
that they tell apart curves that coincide."""


def choose_panels(cells: Cells) -> Panels:
    """Return the chosen conditions, each at its largest size."""
    largest = map(grid.at_largest_size, grid.split_conditions(cells))
    panels = grid.choose_panels(list(largest))
    return panels if loss.has_data([cell.config for cell in chain(*panels)]) else []


def find_quantity(panels: Panels) -> Quantity:
    """Return the quantity of the cells' target."""
    runs = [run for cell in chain(*panels) for run in cell.config.group.runs]
    return plotted_quantity(runs)


def plot(all_axes: Sequence[Axes], panels: Panels, cells: Cells) -> None:
    """Draw one curve per algorithm, each panel on its own linear time axis."""
    configs = [cell.config for cell in chain(*panels)]
    quantity, lines = find_quantity(panels), style_lines(cells)
    scale = loss.set_loss_axis(all_axes[0], configs, quantity)

    for axes, panel in zip(all_axes, panels, strict=True):
        _set_time_axis(axes, panel, quantity)
        marked = np.linspace(*MARKED_PROGRESS, len(panel))
        for cell, progress in zip(panel, marked, strict=True):
            line = lines[cell.name]
            _plot_curve(axes, cell, line, quantity, scale, progress)
            if crossing := loss.median_crossing(cell.config, quantity):
                filled = {
                    "label": None,
                    "markerfacecolor": line["color"],
                    "markeredgecolor": style.TEXT_COLOR,
                    "markeredgewidth": 0.4,
                    "zorder": line["zorder"] + 2,
                }
                axes.plot(crossing.seconds, crossing.value, **line | filled)
        if (target := quantity.target(panel[0].config.group.first)) is not None:
            axes.axhline(
                target,
                color=style.CONTROL_STYLE.color,
                lw=0.9,
                zorder=1.7,
                label="target",
            )
        axes.set_title(f"{panel[0].size_label}, {panel[0].condition}")
        axes.set(xlabel="time [s]", ylabel=wrapping.fill(quantity.name, 18))
        add_note(axes, _list_remarks(panel, axes.get_xlim()[1]))


def _set_time_axis(axes: Axes, panel: Cells, quantity: Quantity) -> None:
    """End the axis soon after the last time to target, or with the runs."""
    times = [median_seconds(x.config) for x in panel if not x.config.is_control]
    if reached := [time for time in times if 0.0 < time < inf]:
        end = min(TIME_HEADROOM * max(reached), MAX_TIME_RANGE * min(reached))
    else:
        curves = [quantity.curve(run) for x in panel for run in x.config.group.runs]
        end = max((curve[-1][0] for curve in curves if curve), default=0.0)
    axes.set_xlim(0.0, end or 1.0)


def _plot_curve(
    axes: Axes,
    cell: Cell,
    line: dict[str, Any],
    quantity: Quantity,
    scale: LossAxis,
    marked_progress: float,
) -> None:
    """Draw the median of a cell's runs, and their range if there are several."""
    runs = [run for run in cell.config.group.runs if quantity.curve(run)]
    if not runs:
        return
    times, values = loss.resample_curves(axes, runs, quantity, scale)
    if len(runs) > 1:
        low, high = values.min(axis=0), values.max(axis=0)
        axes.fill_between(times, low, high, color=line["color"], alpha=0.15, lw=0)
    median = _smooth(np.median(values, axis=0))
    target = quantity.target(runs[0])
    goal = median[-1] if target is None else target
    level = median[0] + marked_progress * (goal - median[0])
    if scale.log and goal > 0.0:
        level = median[0] * (goal / median[0]) ** marked_progress
    nearest = int(np.argmin(np.abs(median - level)))
    axes.plot(times, median, markevery=[nearest], **line)


def _smooth(values: np.ndarray) -> np.ndarray:
    """Return the running median, which keeps both ends and any monotonic curve."""
    padded = np.pad(values, SMOOTHED_POINTS // 2, mode="edge")
    return np.median(sliding_window_view(padded, SMOOTHED_POINTS), axis=1)


def _list_remarks(panel: Cells, end: float) -> dict[str, list[str]]:
    remarks: dict[str, list[str]] = {}
    for cell in panel:
        if cell.outcome != REACHED:
            remarks.setdefault(cell.outcome, []).append(cell.name)
        elif median_seconds(cell.config) > end:
            remarks.setdefault("beyond the axis", []).append(cell.name)
        elif cell.config.unfinished_phase:
            remarks.setdefault("in warm-up or first period", []).append(cell.name)
    return remarks


def describe(panels: Panels, _cells: Cells) -> str:
    """Return the caption."""
    text = (
        f"The average model's {find_quantity(panels).name}, as a running median."
        " Filled markers are the times to target, including any final all-reduce."
    )
    if has_repeats(panels):
        text += " Lines are medians, and bands the range of the runs."
    return text


def records(cells: Cells) -> Iterator[Record]:
    """Yield every evaluation point of every run; an empty one if a run has none."""
    quantity = find_quantity([cells])
    for cell in cells:
        identity = cell.identify()
        for run in cell.config.group.runs:
            for seconds, value in quantity.curve(run) or [(None, None)]:
                yield identity | {
                    FieldHeading("repeat"): run.trial.repeat,
                    FieldHeading("time", "s"): seconds,
                    FieldHeading(quantity.key, "1"): value,
                    FieldHeading("sustained_time_to_target", "s"): run.target.seconds,
                }


FIGURE = KeyFigure(
    "convergence", "Convergence", choose_panels, plot, describe, records, shares_x=False
)

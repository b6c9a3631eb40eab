"""Key figure of the speedup in time to target against the number of nodes.

All algorithms and slowdowns share one baseline, and each value of another swept setting
has its own. The gray line is linear speedup, which an algorithm can exceed if it needs
fewer samples than the baseline.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import chain
from math import inf, nan

import numpy as np
from matplotlib.axes import Axes
from matplotlib.ticker import LogLocator
from matplotlib.transforms import ScaledTranslation

from dsgd_bench.analysis.stats.medians import Estimate
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.io.phrases import join_names
from dsgd_bench.report.answer.grid import REACHED
from dsgd_bench.report.export.fields import FieldHeading, Record
from dsgd_bench.report.export.records import estimate_fields
from dsgd_bench.report.figures import style
from dsgd_bench.report.figures.drawing import label_log_axis
from dsgd_bench.report.figures.key import cells as grid
from dsgd_bench.report.figures.key.cells import Cell, Cells
from dsgd_bench.report.figures.key.panels import (
    GUIDE_STYLE,
    KeyFigure,
    LineStyles,
    Panels,
    describe_bars,
    style_lines,
    tick_at,
)
from dsgd_bench.report.figures.node_scaling import time_to_target

MISS_ROW_HEIGHT = 0.11
"""Height of a row of misses, as a fraction of the range of speedups."""

MISS_SPACING_INCHES = 0.06
LABEL_CHARACTERS = 26


def find_baselines(cells: Cells) -> dict[str, Cell]:
    """Return the cell with a speedup of 1, for each value of the other settings.

    It is undisturbed all-reduce at its smallest size, if that reached the target.
    """

    def preference(cell: Cell) -> tuple[float, ...]:
        return (
            cell.config.is_control,
            not cell.is_undisturbed,
            not cell.trial.is_all_reduce,
            not cell.config.is_reference,
            cell.size,
            median_seconds(cell.config),
        )

    timed = [cell for cell in cells if time_to_target(cell.config)]
    groups = grid.group_cells(timed, lambda cell: cell.settings)
    return {settings: min(own, key=preference) for settings, own in groups.items()}


def measure_speedup(cell: Cell, baseline: Cell | None) -> Estimate | None:
    """Return the baseline's median time over the cell's time; None for a miss."""
    time = time_to_target(cell.config)
    if time is None or baseline is None:
        return None
    seconds = median_seconds(baseline.config)
    high = seconds / time.low if time.low else inf
    return replace(time, value=seconds / time.value, low=seconds / time.high, high=high)


def choose_panels(cells: Cells) -> Panels:
    """Return the chosen conditions among those with an algorithm at several sizes."""
    baselines = find_baselines(cells)
    swept = []
    for condition in grid.split_conditions(cells):
        has_line = len(grid.split_algorithms(condition)) < len(condition)
        if has_line and condition[0].settings in baselines:
            swept.append(condition)
    return grid.choose_panels(swept)


def plot(all_axes: Sequence[Axes], panels: Panels, cells: Cells) -> None:
    """Draw a line per algorithm, above a row for each reason to have no speedup."""
    baselines, lines = find_baselines(cells), style_lines(cells)
    sizes = sorted({cell.size for cell in chain(*panels)})
    shown = [baselines[panel[0].settings] for panel in panels]
    label = _label_axis(shown, cells)

    all_axes[0].set_yscale("log")
    for axes, panel, baseline in zip(all_axes, panels, shown, strict=True):
        linear = np.array(sizes) / baseline.size
        axes.plot(
            sizes,
            linear,
            label="linear speedup",
            dashes=(1, 0.6),
            **GUIDE_STYLE,
        )
        for own_cells in grid.split_algorithms(panel).values():
            _plot_algorithm(axes, own_cells, baseline, lines)
        axes.set(title=panel[0].condition, xlabel=f"{baseline.unit}s", ylabel=label)
    tick_at(all_axes[0], sizes, limit=4 if len(panels) > 1 else 8)
    label_log_axis(all_axes[0].yaxis)
    bottom, top = all_axes[0].get_ylim()
    if top / bottom > 4 and bottom > 1 / 16:  # ticks that double, as sizes usually do
        all_axes[0].yaxis.set_major_locator(LogLocator(base=2, numticks=9))
    _plot_misses(all_axes, panels, lines)


def _label_axis(baselines: Cells, cells: Cells) -> str:
    """Return the label of the speedups, which names their baseline if that fits."""
    first = baselines[0]
    lines = [f"speedup over {first.name}", f"on {first.size_label}"]
    if len({cell.slowdown for cell in cells}) > 1:
        lines[1] += f", {first.condition}"
    is_shared = len({(cell.name, cell.size, cell.slowdown) for cell in baselines}) == 1
    fits = max(map(len, lines)) <= LABEL_CHARACTERS
    return "\n".join(lines) if is_shared and fits else "speedup"


def _plot_algorithm(axes: Axes, own: Cells, baseline: Cell, lines: LineStyles) -> None:
    line, values = lines[own[0].name], []
    for cell in own:
        speedup = measure_speedup(cell, baseline)
        values.append(speedup.value if speedup else nan)  # a miss interrupts the line
        if speedup and speedup.count > 1:
            axes.vlines(cell.size, speedup.low, speedup.high, line["color"], lw=0.7)
        if speedup and cell.config.unfinished_phase:
            label = "in warm-up or first period"
            color = style.TEXT_COLOR
            axes.plot(cell.size, speedup.value, "+", color=color, ms=9, label=label)
    axes.plot([cell.size for cell in own], values, **line)


def _plot_misses(all_axes: Sequence[Axes], panels: Panels, lines: LineStyles) -> None:
    """Extend the shared axis downwards by labeled rows for the cells without a time."""
    outcomes = {cell.outcome for cell in chain(*panels)} - {REACHED}
    if not outcomes:
        return
    first = all_axes[0]
    bottom, top = first.get_ylim()
    row_ratio = (top / bottom) ** MISS_ROW_HEIGHT
    heights = {
        outcome: bottom / row_ratio ** (row + 0.7)
        for row, outcome in enumerate(sorted(outcomes, reverse=True))
    }
    ticks = {f"{tick:g}": tick for tick in first.get_yticks() if bottom <= tick <= top}
    ticks |= heights
    first.set_yticks(list(ticks.values()), list(ticks))
    first.set_ylim(min(heights.values()) / row_ratio**0.6, top)

    for axes, panel in zip(all_axes, panels, strict=True):
        axes.axhspan(first.get_ylim()[0], bottom, fc=style.GRID_COLOR, alpha=0.25)
        missed = [cell for cell in panel if cell.outcome in heights]
        places = grid.group_cells(missed, lambda cell: (cell.size, cell.outcome))
        for (size, outcome), members in places.items():
            # The markers of the outermost sizes spread inwards.
            anchor = {panel[0].size: 0.0, panel[-1].size: 1.0}.get(size, 0.5)
            for index, cell in enumerate(members):
                inches = MISS_SPACING_INCHES * (index - anchor * (len(members) - 1))
                shift = ScaledTranslation(inches, 0, axes.figure.dpi_scale_trans)
                line = lines[cell.name].copy()
                del line["label"]
                place = axes.transData + shift
                axes.plot(size, heights[outcome], transform=place, **line)


def describe(panels: Panels, cells: Cells) -> str:
    """Return the caption."""
    baselines = find_baselines(cells)
    shown = [baselines[panel[0].settings] for panel in panels]
    names = [f"{cell.name} on {cell.size_label} ({cell.condition})" for cell in shown]
    text = f"Speedup in time to target over {join_names(list(dict.fromkeys(names)))}."
    return text + describe_bars(panels)


def records(cells: Cells) -> Iterator[Record]:
    """Yield the time to target and the speedup of each cell."""
    baselines = find_baselines(cells)
    for cell in cells:
        time = time_to_target(cell.config)
        baseline = baselines.get(cell.settings)
        baseline_seconds = median_seconds(baseline.config) if baseline else None
        yield {
            **cell.identify(),
            **estimate_fields("sustained_time_to_target", "s", time),
            FieldHeading("baseline_time", "s"): baseline_seconds,
            **estimate_fields("speedup", "1", measure_speedup(cell, baseline)),
        }


FIGURE = KeyFigure(
    "node-speedup", "Speedup", choose_panels, plot, describe, records, is_stacked=False
)

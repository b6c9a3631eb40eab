"""Key figure of the distribution of staleness, drawn as its tail."""

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import NamedTuple

import numpy as np
from matplotlib.axes import Axes
from matplotlib.ticker import NullLocator

from dsgd_bench.algorithms.facts import STALENESS
from dsgd_bench.io.phrases import join_names
from dsgd_bench.report.answer.grid import REACHED
from dsgd_bench.report.export.fields import FieldHeading, Record
from dsgd_bench.report.figures.key import cells as grid
from dsgd_bench.report.figures.key.cells import Cell, Cells
from dsgd_bench.report.figures.key.panels import (
    KeyFigure,
    Panels,
    add_note,
    style_lines,
)


class TailPoint(NamedTuple):
    """A staleness, its number of gradients, and the fraction with at least as much."""

    staleness: int
    gradients: int
    fraction: float


def measure_tail(cell: Cell) -> list[TailPoint]:
    """Return the distribution over all runs of a cell, by ascending staleness."""
    counts: Counter[int] = Counter()
    for run in cell.config.group.runs:
        counts.update(dict(run.staleness.counts))
    total = remaining = counts.total()
    points = []
    for staleness, gradients in sorted(counts.items()):
        points.append(TailPoint(staleness, gradients, remaining / total))
        remaining -= gradients
    return points


def largest_staleness(cells: Cells) -> float:
    """Return the staleness of the stalest gradient; 0 if none was recorded."""
    runs = [run for cell in cells for run in cell.config.group.runs]
    return max(run.staleness.maximum or 0.0 for run in runs)


def _definition(cell: Cell) -> str:
    kinds = {run.staleness.kind for run in cell.config.group.runs}
    return min(kinds - {"none"}, default="none")


def choose_panels(cells: Cells) -> Panels:
    """Return the chosen conditions with stale gradients, each at its largest size."""
    largest = map(grid.at_largest_size, grid.split_conditions(cells))
    return grid.choose_panels([own for own in largest if largest_staleness(own) >= 1])


def plot(all_axes: Sequence[Axes], panels: Panels, cells: Cells) -> None:
    """Draw the percentage of gradients with at least each staleness."""
    lines = style_lines(cells)
    tails = filter(None, map(measure_tail, chain(*panels)))
    bottom = min(5.0, *(50 * tail[-1].fraction for tail in tails))
    _set_scales(all_axes[0], max(map(largest_staleness, panels)), bottom)
    for axes, panel in zip(all_axes, panels, strict=True):
        remarks: dict[str, list[str]] = {}
        for cell in panel:
            if cell.outcome != REACHED and not cell.config.is_control:
                remarks.setdefault(cell.outcome, []).append(cell.name)
            if largest_staleness([cell]) < 1:
                continue
            values, _, fractions = np.transpose(measure_tail(cell))
            axes.step(
                [0, *values, values[-1]],
                [100, *(100 * fractions), bottom],
                markevery=[len(values)],  # the maximum
                **lines[cell.name],
            )
        axes.set_title(f"{panel[0].size_label}, {panel[0].condition}")
        axes.set(
            xlabel="age of a gradient [updates]",
            ylabel="gradients at least\nthis old [%]",
        )
        add_note(axes, remarks)


def _set_scales(axes: Axes, largest: float, bottom: float) -> None:
    """Make both axes logarithmic, except between a staleness of 0 and 1."""
    right = max(2.0, 1.4 * largest)
    multiples = (1, 2, 5) if right < 50 else (1, 3) if right < 500 else (1,)
    ticks = [0, *(factor * 10**power for power in range(9) for factor in multiples)]
    axes.set_xscale("symlog", linthresh=1, linscale=0.3)
    axes.set_xticks([tick for tick in ticks if tick <= right])
    axes.set(yscale="log", xlim=(0, right), ylim=(bottom, 160))
    for axis in (axes.xaxis, axes.yaxis):
        axis.set_major_formatter("{x:g}")
        axis.set_minor_locator(NullLocator())


def describe(panels: Panels, _cells: Cells) -> str:
    """Return the caption, with each algorithm's definition of staleness."""
    names: dict[str, list[str]] = {}
    for name, own in grid.split_algorithms(list(chain(*panels))).items():
        stalest = max(own, key=lambda cell: largest_staleness([cell]))
        if largest_staleness(own) >= 1:
            kind = _definition(stalest)
            definition = STALENESS.get(kind, kind).partition(" (")[0]
            names.setdefault(definition, []).append(name)
    parts = [f"for {join_names(own)}, the {text}" for text, own in names.items()]
    return (
        f"Staleness is, {'; '.join(parts)}. A marker is the maximum, and an algorithm"
        " without a line recorded no stale gradient."
    )


def records(cells: Cells) -> Iterator[Record]:
    """Yield the histogram and the tail of each cell that recorded its staleness."""
    for cell in cells:
        identity = cell.identify() | {FieldHeading("definition"): _definition(cell)}
        for point in measure_tail(cell):
            yield identity | {
                FieldHeading("staleness", "count"): point.staleness,
                FieldHeading("gradients", "count"): point.gradients,
                FieldHeading("fraction_at_least", "1"): point.fraction,
            }


FIGURE = KeyFigure("staleness", "Staleness", choose_panels, plot, describe, records)

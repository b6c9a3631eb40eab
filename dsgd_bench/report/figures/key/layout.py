"""Layout of the key figures: each in one column of a paper, or all in one picture."""

from collections.abc import Sequence
from itertools import chain
from typing import Any, NamedTuple

import matplotlib as mpl
from matplotlib.figure import Figure, SubFigure

from dsgd_bench.report.figures import style, wrapping
from dsgd_bench.report.figures.drawing import add_legend
from dsgd_bench.report.figures.key.cells import MAX_PANELS, Cells, split_conditions
from dsgd_bench.report.figures.key.panels import KeyFigure, Panels

COLUMN_INCHES = 3.3
"""Width of a figure that needs no scaling in a paper with two columns."""

PANEL_INCHES, LABEL_INCHES, ROW_INCHES, LEGEND_INCHES = 2.0, 0.55, 2.15, 0.25
"""Widths of a panel and its labels in the overview; heights of a row and the legend."""

PANEL_GAP_INCHES = 0.2
TITLE_CHARACTERS_PER_INCH = 19
LEGEND_CHARACTERS = 44
TICK_POINTS = 7.0

PRINT_PARAMS: dict[Any, Any] = {
    "font.size": 7.5,
    "axes.titlesize": 7.5,
    "axes.titleweight": "normal",
    "axes.titlepad": 3.0,
    "axes.labelpad": 2.0,
    "axes.edgecolor": style.TEXT_COLOR,
    "axes.linewidth": 0.5,
    "axes.ymargin": 0.08,
    "lines.markeredgewidth": 0.8,
    "legend.fontsize": TICK_POINTS,
    "legend.handlelength": 3.2,
    "legend.handletextpad": 0.5,
    "legend.columnspacing": 1.1,
    "legend.labelspacing": 0.3,
    "legend.borderaxespad": 0.2,
}


class Part(NamedTuple):
    """A key figure with the panels that it shows, and its letter in the overview."""

    figure: KeyFigure
    panels: Panels
    letter: str = ""

    @property
    def row_width(self) -> float:
        """Its width in inches, with the panels side by side."""
        return LABEL_INCHES + PANEL_INCHES * len(self.panels)

    @property
    def column_height(self) -> float:
        """Its height in inches, in one column."""
        return max(ROW_INCHES, 0.35 + 1.15 * len(self.panels))


@mpl.rc_context(PRINT_PARAMS)
def draw_column(parts: Sequence[Part], cells: Cells) -> Figure:
    """Draw the parts above each other: one for a paper, or all for a phone."""
    heights = [part.column_height for part in parts]
    size = COLUMN_INCHES, LEGEND_INCHES + sum(heights)
    figure = Figure(figsize=size, layout="constrained")
    places = figure.add_gridspec(len(parts), height_ratios=heights)
    for row, part in enumerate(parts):
        place = figure.add_subfigure(places[row])
        _draw_part(place, part, cells, is_stacked=True)
    _add_legend(figure, cells)
    return figure


@mpl.rc_context(PRINT_PARAMS)
def draw_overview(parts: Sequence[Part], cells: Cells) -> Figure:
    """Draw the parts in rows, under one legend."""
    rows = _arrange(parts)
    width = max(sum(part.row_width for part in row) for row in rows)
    size = max(width, 1.5 * COLUMN_INCHES), LEGEND_INCHES + ROW_INCHES * len(rows)
    figure = Figure(figsize=size, layout="constrained")
    row_places = figure.add_gridspec(len(rows))
    for index, row in enumerate(rows):
        strip = figure.add_subfigure(row_places[index])
        widths = [part.row_width for part in row]
        places = strip.add_gridspec(1, len(row), width_ratios=widths)
        for column, part in enumerate(row):
            place = strip.add_subfigure(places[column])
            _draw_part(place, part, cells, is_stacked=False)
    _add_legend(figure, cells)
    return figure


def _arrange(parts: Sequence[Part]) -> list[list[Part]]:
    """Return the rows, which have the parts in their order."""
    rows: list[list[Part]] = [[]]
    for part in parts:
        if sum(len(x.panels) for x in (*rows[-1], part)) > MAX_PANELS:
            rows.append([])
        rows[-1].append(part)
    return rows


def _draw_part(place: SubFigure, part: Part, cells: Cells, *, is_stacked: bool) -> None:
    count = len(part.panels)
    rows, columns = (count, 1) if is_stacked else (1, count)
    grid = place.subplots(
        rows, columns, sharex=part.figure.shares_x, sharey=True, squeeze=False
    )
    part.figure.plot(list(grid.flat), part.panels, cells)
    panel_inches = (place.bbox.width / place.dpi - LABEL_INCHES) / columns
    characters = int(TITLE_CHARACTERS_PER_INCH * (panel_inches - PANEL_GAP_INCHES))
    for axes in grid.flat:
        title = axes.get_title(mpl.rcParams["axes.titlelocation"])
        axes.set_title(wrapping.fill(title, characters, max_lines=4))
        # Ticks are created during saving, when `PRINT_PARAMS` no longer apply.
        axes.tick_params(labelsize=TICK_POINTS, length=2, width=0.5, pad=2)
        axes.label_outer()
        if not part.figure.shares_x:
            axes.tick_params(labelbottom=True)
    if part.letter:
        heading = f"  ({part.letter}) {part.figure.title}"
        place.suptitle(heading, x=0, ha="left", size=8.5, weight="bold")


def _count_contenders(cells: Cells) -> int:
    return len({cell.name for cell in cells if not cell.config.is_control})


def _add_legend(figure: Figure, cells: Cells) -> None:
    """Add a legend of the algorithms that were drawn, and then of the other lines."""
    lines = {str(line.get_label()): line for axes in figure.axes for line in axes.lines}
    # The condition with the most algorithms has them in the order of the tables.
    conditions = sorted(split_conditions(cells), key=_count_contenders, reverse=True)
    ordered = sorted(chain(*conditions), key=lambda cell: cell.config.is_control)
    names = [
        name
        for name in dict.fromkeys([*(cell.name for cell in ordered), *lines])
        if name in lines and not name.startswith("_child")
    ]
    labels = [wrapping.fill(name, LEGEND_CHARACTERS) for name in names]
    add_legend(figure, [lines[name] for name in names], labels)

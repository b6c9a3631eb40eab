"""Winner map figure: the fastest algorithm on a grid of two swept settings."""

from collections import Counter
from collections.abc import Iterator
from math import log

import matplotlib as mpl
import numpy as np
from matplotlib.colors import to_hex, to_rgb
from matplotlib.figure import Figure
from matplotlib.patches import Rectangle

from dsgd_bench.analysis.comparison import REFERENCE
from dsgd_bench.analysis.decision.winner_map import WinnerCell, WinnerMap, winner_map
from dsgd_bench.analysis.display_names import name_label
from dsgd_bench.report.figures import style, wrapping
from dsgd_bench.report.figures.drawing import FigureKind
from dsgd_bench.report.study import StudyReport
from dsgd_bench.report.tables import winners as winners_table
from dsgd_bench.report.tables.winners import records

CAPTION = (
    "the advised algorithm for each pair of settings, and its speedup vs."
    f" {REFERENCE}; a stronger color means a larger speedup. A question mark means that"
    f" neither side wins, and > that {REFERENCE} missed the target."
)
MAX_LABEL_CHARACTERS = 13
"""Maximum number of characters per line of an algorithm's name in a cell."""

EMPTY_COLOR, MIN_TINT, FULL_TINT_SPEEDUP = "#ffffff", 0.3, 3.0
"""Color of a cell without a winner, strength of the winner's color at a speedup of 1,
and the speedup at which the color reaches full strength."""

Edge = tuple[tuple[float, float], tuple[float, float]]
"""A line segment as ``((x0, x1), (y0, y1))``."""


def plot_winner_map(grid: WinnerMap) -> Figure:
    """Draw one colored cell per pair of values, labeled with the winner's name."""
    x_values, y_values = grid.values(0), grid.values(1)
    size = (1.4 + 1.25 * len(x_values), 1.1 + 0.75 * len(y_values))
    figure = Figure(figsize=size, layout="constrained")
    axes = figure.subplots()
    # The most frequent winners get the first, most distinguishable colors.
    cells = Counter(cell.winner for cell in grid.cells.values())
    styles = style.assign_styles([name for name, _ in cells.most_common() if name])
    for (x, y), cell in grid.cells.items():
        color = _tint(styles[cell.winner].color, cell) if cell.winner else EMPTY_COLOR
        column, row = x_values.index(x), y_values.index(y)
        lines = wrapping.wrap(
            name_label(cell.winner or "no result"), MAX_LABEL_CHARACTERS
        )
        label = "\n".join(filter(None, (*lines, winners_table.format_gain(cell))))
        corner = column - 0.5, row - 0.5
        axes.add_patch(Rectangle(corner, 1, 1, facecolor=color, edgecolor="none"))
        text_color = style.contrasting_color(color)
        axes.text(
            column, row, label, color=text_color, ha="center", va="center", fontsize=9
        )
    for horizontal, vertical in _edges(grid):
        axes.plot(horizontal, vertical, color=mpl.rcParams["text.color"], linewidth=2.5)
    for index, axis in enumerate((axes.xaxis, axes.yaxis)):
        name, labels = winners_table.axis_labels(grid, index)
        axis.set_ticks(range(len(labels)), list(labels.values()))
        axis.set_label_text(name)
        axis.set_tick_params(length=0)
    axes.set(xlim=(-0.5, len(x_values) - 0.5), ylim=(-0.5, len(y_values) - 0.5))
    axes.spines[:].set_visible(False)
    axes.grid(visible=False)
    return figure


def _tint(color: str, cell: WinnerCell) -> str:
    """Return the winner's color, paler for a smaller speedup."""
    speedup = FULL_TINT_SPEEDUP if cell.speedup is None else max(cell.speedup, 1.0)
    strength = MIN_TINT + (1 - MIN_TINT) * min(
        1.0, log(speedup) / log(FULL_TINT_SPEEDUP)
    )
    full, background = np.array(to_rgb(color)), np.array(to_rgb(EMPTY_COLOR))
    return to_hex(strength * full + (1 - strength) * background)


def _edges(grid: WinnerMap) -> Iterator[Edge]:
    """Yield the edges between cells with different winners."""
    x_values, y_values = grid.values(0), grid.values(1)
    winner_at = {
        (x_values.index(x), y_values.index(y)): cell.winner
        for (x, y), cell in grid.cells.items()
    }
    for (x, y), name in winner_at.items():
        if winner_at.get((x + 1, y), name) != name:
            yield (x + 0.5, x + 0.5), (y - 0.5, y + 0.5)
        if winner_at.get((x, y + 1), name) != name:
            yield (x - 0.5, x + 0.5), (y + 0.5, y + 0.5)


FIGURE: FigureKind[StudyReport] = FigureKind(
    "winners",
    CAPTION,
    plot_winner_map,
    records,
    lambda study: winner_map(study.verdicts),
)

"""Winner map figure: the fastest algorithm on a grid of two swept settings."""

import textwrap
from collections import Counter
from collections.abc import Iterator
from math import log

import matplotlib as mpl
import numpy as np
from matplotlib.axes import Axes
from matplotlib.colors import to_hex, to_rgb
from matplotlib.figure import Figure
from matplotlib.patches import Rectangle

from dsgd_bench.analysis.comparison import REFERENCE
from dsgd_bench.analysis.winners import WinnerCell, WinnerMap
from dsgd_bench.report.export.records import FieldHeading, Record
from dsgd_bench.report.figures import style as looks
from dsgd_bench.report.figures.drawing import Kind
from dsgd_bench.report.tables import winners as winners_table

CAPTION = (
    "the fastest algorithm for each pair of settings, and its speedup vs."
    f" {REFERENCE}; a stronger color means a larger speedup."
)
LETTERS = 13
"""Maximum number of characters per line of an algorithm's name in a cell."""

PAPER, PALE, FULL = "#ffffff", 0.3, 3.0
"""Color of a cell without a winner, strength of the winner's color at a speedup of 1,
and the speedup at which the color reaches full strength."""

Edge = tuple[tuple[float, float], tuple[float, float]]
"""A line segment as ``((x0, x1), (y0, y1))``."""


def winners(found: WinnerMap) -> Figure:
    """Draw one colored cell per pair of values, labeled with the winner's name."""
    across, down = found.values(0), found.values(1)
    size = (1.4 + 1.25 * len(across), 1.1 + 0.75 * len(down))
    figure = Figure(figsize=size, layout="constrained")
    axes = figure.subplots()
    # The most frequent winners get the first, most distinguishable colors.
    cells = Counter(cell.winner for cell in found.cells.values())
    style = looks.series([name for name, _ in cells.most_common() if name])
    for (x, y), cell in found.cells.items():
        color = _tint(style[cell.winner].color, cell) if cell.winner else PAPER
        _cell(axes, across.index(x), down.index(y), color, _words(cell))
    for horizontal, vertical in _edges(found):
        axes.plot(horizontal, vertical, color=mpl.rcParams["text.color"], linewidth=2.5)
    for axis, key, values in ((axes.xaxis, 0, across), (axes.yaxis, 1, down)):
        name = found.keys[key]
        shown = [winners_table.value(name, value) for value in values]
        axis.set_ticks(range(len(values)), shown)
        axis.set_label_text(winners_table.name(name))
        axis.set_tick_params(length=0)
    axes.set(xlim=(-0.5, len(across) - 0.5), ylim=(-0.5, len(down) - 0.5))
    axes.spines[:].set_visible(False)
    axes.grid(visible=False)
    return figure


def _tint(color: str, cell: WinnerCell) -> str:
    """Return the winner's color, paler for a smaller speedup."""
    gained = FULL if cell.speedup is None else max(cell.speedup, 1.0)
    share = PALE + (1 - PALE) * min(1.0, log(gained) / log(FULL))
    full, paper = np.array(to_rgb(color)), np.array(to_rgb(PAPER))
    return to_hex(share * full + (1 - share) * paper)


def _words(cell: WinnerCell) -> str:
    """Return a cell's label: the winner's name, wrapped to fit, and its speedup."""
    lines = textwrap.wrap(cell.winner or "not reached", LETTERS)
    return "\n".join(filter(None, (*lines, winners_table.gain(cell))))


def _cell(axes: Axes, column: int, row: int, color: str, words: str) -> None:
    corner = column - 0.5, row - 0.5
    axes.add_patch(Rectangle(corner, 1, 1, facecolor=color, edgecolor="none"))
    ink = looks.ink_on(color)
    axes.text(column, row, words, color=ink, ha="center", va="center", fontsize=9)


def _edges(found: WinnerMap) -> Iterator[Edge]:
    """Yield the edges between cells with different winners."""
    across, down = found.values(0), found.values(1)
    first = {
        (across.index(x), down.index(y)): cell.winner
        for (x, y), cell in found.cells.items()
    }
    for (x, y), name in first.items():
        if first.get((x + 1, y), name) != name:
            yield (x + 0.5, x + 0.5), (y - 0.5, y + 0.5)
        if first.get((x, y + 1), name) != name:
            yield (x - 0.5, x + 0.5), (y + 0.5, y + 0.5)


def records(found: WinnerMap) -> list[Record]:
    """Return each cell's winner and its speedup over the reference algorithm."""
    across, down = found.keys
    return [
        {
            FieldHeading(across): x,
            FieldHeading(down): y,
            FieldHeading("winner"): cell.winner,
            FieldHeading("gain", "1"): cell.speedup,
        }
        for (x, y), cell in found.cells.items()
    ]


FIGURE = Kind("winners", CAPTION, winners, records, winners_table.of)

"""The parts that all key figures share: their interface, line styles and notes."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain
from math import nan
from typing import Any, NamedTuple, TypeAlias

from matplotlib.axes import Axes
from matplotlib.lines import Line2D
from matplotlib.ticker import NullLocator

from dsgd_bench.analysis.comparison import REFERENCE, ConfigSummary
from dsgd_bench.analysis.display_names import name_kind
from dsgd_bench.analysis.stats.medians import Estimate
from dsgd_bench.report.answer.grid import MISSED, REACHED
from dsgd_bench.report.export.fields import Record
from dsgd_bench.report.figures import style, wrapping
from dsgd_bench.report.figures.drawing import label_log_axis
from dsgd_bench.report.figures.key.cells import Cell, Cells, split_algorithms

Panels: TypeAlias = Sequence[Cells]
"""The cells of each panel of a figure."""

LineStyles: TypeAlias = Mapping[str, dict[str, Any]]
"""The arguments of ``Axes.plot`` for each algorithm's name."""

MARKER_PATTERNS: dict[str, tuple[float, tuple[float, ...]]] = {
    "o": (3.2, ()),
    "D": (4.2, (4, 1.2)),
    "s": (4.8, (5, 1, 1, 1)),
    "^": (6.0, (2, 1)),
    "v": (6.0, (3, 1, 1, 1, 1, 1)),
    "P": (5.2, (7, 2)),
    "<": (5.5, (3, 3)),
    ">": (5.5, (6, 1, 2, 1)),
    "p": (5.5, (1, 1, 1, 3)),
    "*": (6.5, (9, 1)),
}
"""The size and the dashes that go with each marker, so that lines differ in gray."""

GUIDE_STYLE: dict[str, Any] = {
    "color": style.GRID_COLOR,
    "alpha": 0.6,
    "linewidth": 3,
    "zorder": 1.6,
}
"""Style of an ideal or predicted line, which stays visible behind measured ones."""

NOTE_CHARACTERS, MAX_NOTE_LINES = 26, 3


class KeyFigure(NamedTuple):
    """A key figure, which draws itself into the axes that it is given.

    Attributes
    ----------
    name, title : str
        Last part of its file's name, and its heading in the overview.
    choose_panels : callable
        Takes all cells, and returns no panel if there is nothing to draw.
    plot : callable
        Draws the panels, given also all cells. It labels the axes of every panel.
    describe : callable
        Returns the caption for the panels and all cells.
    records : callable
        Returns the points of all cells, including those that no panel shows.
    shares_x : bool
        Whether its panels have one horizontal axis.
    """

    name: str
    title: str
    choose_panels: Callable[[Cells], Panels]
    plot: Callable[[Sequence[Axes], Panels, Cells], None]
    describe: Callable[[Panels, Cells], str]
    records: Callable[[Cells], Iterable[Record]]
    shares_x: bool = True


def style_lines(cells: Cells) -> LineStyles:
    """Return `style_configs` for the algorithms of some cells."""
    algorithms = split_algorithms(cells)
    return style_configs({name: own[0].config for name, own in algorithms.items()})


def style_configs(configs: Mapping[str, ConfigSummary]) -> LineStyles:
    """Give each algorithm its usual color, and a marker and dashes of its own.

    All-reduce is a thin line on top of wider ones, and markers are open, so
    that algorithms with equal results all stay visible.
    """
    usual = style.assign_styles([config.algorithm for config in configs.values()])
    lines: dict[str, dict[str, Any]] = {}
    # The first form of an algorithm, whose usual line is solid, keeps its marker.
    for name in sorted(configs, key=lambda x: usual[configs[x].algorithm].dash != "-"):
        config = configs[name]
        color, usual_marker, _ = usual[config.algorithm]
        taken = [line["marker"] for line in lines.values()]
        marker = min([usual_marker, *MARKER_PATTERNS], key=taken.count)
        size, dashes = MARKER_PATTERNS[marker]
        lines[name] = {
            "label": name,
            "color": color,
            "linestyle": (0, dashes) if dashes else "-",
            "linewidth": 1.15,
            "marker": marker,
            "markersize": size,
            "markerfacecolor": "none",
            "zorder": 2.0,
        }
        if config.is_reference or name == name_kind(REFERENCE):
            lines[name] |= {"linewidth": 0.9, "zorder": 3.0}
        elif config.is_control:
            lines[name] |= {"linestyle": ":", "marker": "x", "markersize": 4}
            lines[name] |= {"color": style.CONTROL_STYLE.color, "zorder": 1.8}
    return lines


def add_note(axes: Axes, names_by_remark: Mapping[str, Sequence[str]]) -> None:
    """Write lines such as "diverged: SGP" where they cover the fewest points."""
    lines = []
    for remark, names in names_by_remark.items():
        lines.append("missed the target:" if remark == MISSED else f"{remark}:")
        listed = wrapping.wrap(
            ", ".join(names), NOTE_CHARACTERS, break_on_hyphens=False
        )
        is_long = len(listed) > MAX_NOTE_LINES and len(names) > 1
        lines += [f"{len(names)} algorithms"] if is_long else listed
    if lines:
        note = axes.legend(
            [Line2D([], [], linestyle="")],
            ["\n".join(lines)],
            handlelength=0,
            handletextpad=0,
            borderpad=0.1,
            frameon=True,
            edgecolor="none",
            prop={"size": 6.5, "style": "italic"},
        )
        note.set_in_layout(False)


def tick_at(axes: Axes, values: Iterable[float], limit: int) -> None:
    """Make the x axis logarithmic, with ticks at up to `limit` of the values."""
    ordered = sorted(set(values))
    min_ratio = (ordered[-1] / ordered[0]) ** (1 / limit)
    ticks = ordered[:1]
    for value in ordered[1:]:
        if value > min_ratio * ticks[-1]:
            ticks.append(value)
    axes.set_xscale("log")
    axes.set_xticks(ticks, [f"{tick:g}" for tick in ticks])
    axes.xaxis.set_minor_locator(NullLocator())
    margin = (ordered[-1] / ordered[0]) ** 0.1
    axes.set_xlim(ordered[0] / margin, ordered[-1] * margin)


def plot_estimates(
    axes: Axes,
    panel: Cells,
    cells: Cells,
    read_x: Callable[[Cell], float],
    read_y: Callable[[Cell], Estimate | None],
) -> None:
    """Draw a line with bars for each algorithm of a panel, on logarithmic axes."""
    lines = style_lines(cells)
    remarks: dict[str, list[str]] = {}
    for name, own_cells in split_algorithms(panel).items():
        values = []
        for cell in own_cells:
            time = read_y(cell)
            values.append(time.value if time else nan)
            if time and time.count > 1:
                axes.vlines(
                    read_x(cell), time.low, time.high, lines[name]["color"], lw=0.7
                )
        axes.plot(list(map(read_x, own_cells)), values, **lines[name])
        for outcome in sorted({cell.outcome for cell in own_cells} - {REACHED}):
            remarks.setdefault(outcome, []).append(name)
    tick_at(axes, map(read_x, panel), limit=8)
    axes.set_yscale("log")
    label_log_axis(axes.yaxis)
    add_note(axes, remarks)


def describe_bars(panels: Panels) -> str:
    """Return the sentence that ends a caption if the figure has bars."""
    sentence = " Bars are confidence intervals, or ranges below 6 runs."
    return sentence if has_repeats(panels) else ""


def has_repeats(panels: Panels) -> bool:
    """Return whether any cell has several runs."""
    return any(len(cell.config.group.runs) > 1 for cell in chain(*panels))

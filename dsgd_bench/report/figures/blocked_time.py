"""Heat map figure of the time that each worker spent blocked during a run."""

from collections.abc import Iterator, Sequence

import numpy as np
from matplotlib.axes import Axes
from matplotlib.cm import ScalarMappable
from matplotlib.colors import LinearSegmentedColormap, Normalize
from matplotlib.figure import Figure

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.metrics.blocked_time import BlockedMap
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.report.export.records import FieldHeading, Record, identity_fields
from dsgd_bench.report.figures import style
from dsgd_bench.report.figures.drawing import Kind, Lines, lines_of

CAPTION = (
    "fraction of each worker's time spent in waiting and transfer, in the first run of"
    " each configuration; worker 0 is at the top."
)
PANELS_PER_ROW = 2
THIN, THICK, MOST = 0.02, 0.42, 1.5
"""Height of a worker's row, and minimum and maximum height of a stripe, in inches."""

COLORS = LinearSegmentedColormap.from_list("blocked", style.HEAT)
SCALE = Normalize(0.0, 100.0)


def has_data(lines: Lines) -> bool:
    """Return whether any worker was ever blocked."""
    return any(np.nansum(_map(line).shares) > 0.0 for line in lines)


def blocked_over_time(lines: Lines) -> Figure:
    """Draw one panel per slowdown, with one heat map stripe per algorithm."""
    shown = [line for line in lines if _map(line).shares.size]
    panels: dict[str, list[ConfigSummary]] = {}
    for line in shown:
        panels.setdefault(line.group.first.trial.slowdown, []).append(line)
    columns = min(len(panels), PANELS_PER_ROW)
    rows = -(-len(panels) // columns)
    workers = max(len(_map(line).shares) for line in shown)
    stripe = min(max(THICK, THIN * workers), MOST)
    most = max(map(len, panels.values()))
    size = (4.6 * columns + 1.0, (stripe * most + 0.5) * rows + 0.9)
    figure = Figure(figsize=size, layout="constrained")
    grid = figure.subplots(rows, columns, squeeze=False)
    for axes, (slowdown, chosen) in zip(grid.flat, panels.items(), strict=False):
        _stripes(axes, chosen)
        axes.set_title("no slowdown" if slowdown == "none" else slowdown)
    for axes in list(grid.flat)[len(panels) :]:
        axes.set_visible(False)
    figure.supxlabel("time [s]", fontsize="medium")
    figure.colorbar(
        ScalarMappable(SCALE, COLORS),
        ax=grid,
        location="top",
        shrink=0.5,
        aspect=30,
        label="waiting and transfer [%]",
    )
    return figure


def _first(line: ConfigSummary) -> RunMetrics:
    """Return a configuration's first run that took steps, or else its first run."""
    ran = [row for row in line.group.rows if row.times.blocked_map.shares.size]
    return ran[0] if ran else line.group.first


def _map(line: ConfigSummary) -> BlockedMap:
    return _first(line).times.blocked_map


def _stripes(axes: Axes, lines: Sequence[ConfigSummary]) -> None:
    """Draw one stripe per configuration, with a row per worker, spanning its run."""
    for place, each in enumerate(map(_map, lines)):
        axes.imshow(
            100.0 * each.shares,
            cmap=COLORS,
            norm=SCALE,
            extent=(0.0, each.until, place + 0.44, place - 0.44),
            aspect="auto",
            interpolation="nearest",
        )
    longest = max(_map(line).until for line in lines)
    axes.set(xlim=(0.0, longest), ylim=(len(lines) - 0.5, -0.5))
    axes.set_yticks(range(len(lines)), [line.algorithm for line in lines])
    axes.tick_params(axis="y", length=0)
    axes.grid(visible=False)


def records(lines: Lines) -> Iterator[Record]:
    """Yield the blocked fraction of each worker in each time slice."""
    return (
        {
            **identity_fields(line),
            FieldHeading("repeat"): _first(line).trial.repeat,
            FieldHeading("rank"): rank,
            FieldHeading("time", "s"): _map(line).until * place / len(shares),
            FieldHeading("blocked", "1"): round(share, 4),
        }
        for line in lines
        for rank, shares in enumerate(_map(line).shares.tolist())
        for place, share in enumerate(shares)
        if np.isfinite(share)  # NaN after the worker has finished
    )


FIGURE = Kind("blocked", CAPTION, blocked_over_time, records, lines_of, has_data)

"""Figure of the time breakdown by category and the load balance across ranks."""

from collections.abc import Iterator, Sequence

import matplotlib as mpl
import numpy as np
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from dsgd_bench.report.export.records import FieldHeading, Record, identity_fields
from dsgd_bench.report.figures import style
from dsgd_bench.report.figures.drawing import Kind, Lines, legend, lines_of
from dsgd_bench.report.tables.results import TIME_COLUMNS, shown_shares

DOTS = 200
"""Maximum number of dots per run. With more ranks, evenly spaced quantiles of the step
count are drawn, including both extremes; 100,000 dots would make a 20 MB page."""

CAPTION = "time breakdown and load balance of the ranks, over all runs."


def has_data(lines: Lines) -> bool:
    """Return whether any configuration has a time breakdown."""
    return any(line.group.shares for line in lines)


def where_time_went(lines: Lines) -> Figure:
    """Draw each configuration's time breakdown as a bar, and its steps per rank."""
    shown = [line for line in lines if line.group.shares]
    places, heads = _places(shown)
    height = 0.34 * (max(places) + 2) + 1.3
    figure = Figure(figsize=(9.6, height), layout="constrained")
    bars, dots = figure.subplots(1, 2, sharey=True, width_ratios=(3, 1))
    left = np.zeros(len(shown))
    for span in TIME_COLUMNS:
        color = style.SPAN_COLORS[span]
        parts = np.array([100.0 * shown_shares(line.group)[span] for line in shown])
        bars.barh(places, parts, left=left, height=0.74, color=color, label=span)
        for place, start, part in zip(places, left, parts, strict=True):
            if part >= 6.0:
                middle, ink = (start + part / 2, place), style.ink_on(color)
                bars.annotate(
                    f"{part:.0f}", middle, ha="center", va="center", color=ink, size=8.5
                )
        left += parts
    for place, head in heads:
        bars.annotate(head, (0.3, place), va="center", weight="bold", size=9)
    bars.set_yticks(places, [line.algorithm for line in shown])
    bars.set(xlim=(0, 100), ylim=(max(places) + 0.7, -0.6))
    bars.set_xlabel("fraction of the step time [%]")
    bars.tick_params(axis="y", length=0)
    bars.grid(visible=False, axis="y")
    _work_shares(dots, shown, places)
    legend(figure, *bars.get_legend_handles_labels())
    return figure


def _places(lines: Lines) -> tuple[list[float], list[tuple[float, str]]]:
    """Return the y positions of the bars, and of the heading above each slowdown."""
    places: list[float] = []
    heads: list[tuple[float, str]] = []
    height, last = 0.0, None
    for line in lines:
        slowdown = line.group.first.trial.slowdown
        if slowdown != last:
            height += 0.35 if heads else 0.0
            heads.append((height, slowdown if slowdown != "none" else "no slowdown"))
            height, last = height + 0.85, slowdown
        places.append(height)
        height += 1.0
    return places, heads


def _work_shares(axes: Axes, lines: Lines, places: Sequence[float]) -> None:
    """Draw step counts relative to the run's mean, for at most `DOTS` ranks per run."""
    ink = mpl.rcParams["text.color"]
    most = 1.0
    for line, place in zip(lines, places, strict=True):
        for row in line.group.rows:
            done = np.array(row.times.steps_per_rank, dtype=np.float64)
            if not done.any():
                continue
            shown = np.linspace(0, done.size - 1, min(done.size, DOTS))
            ratio = np.sort(done / done.mean())[shown.round().astype(int)]
            most = max(most, ratio[-1])
            heights = np.full(ratio.size, place)
            axes.plot(ratio, heights, "o", color=ink, alpha=0.35, markersize=5)
    axes.set(xlim=(-0.06 * most, 1.15 * most))
    axes.set_xlabel("steps per rank / mean")
    axes.tick_params(axis="y", length=0)
    axes.spines["left"].set_visible(False)


def records(lines: Lines) -> Iterator[Record]:
    """Yield each rank's step count per run, with its configuration's time breakdown."""
    return (
        {
            **identity_fields(line),
            FieldHeading("repeat"): row.trial.repeat,
            FieldHeading("rank"): rank,
            FieldHeading("steps", "count"): steps,
            **{FieldHeading(span, "1"): part for span, part in shares.items()},
        }
        for line in lines
        if (shares := shown_shares(line.group))
        for row in line.group.rows
        for rank, steps in enumerate(row.times.steps_per_rank)
    )


FIGURE = Kind("time", CAPTION, where_time_went, records, lines_of, has_data)

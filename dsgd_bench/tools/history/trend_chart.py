"""Chart of the performance history of archived configurations."""

from collections.abc import Sequence
from datetime import datetime
from math import inf, isfinite
from typing import TYPE_CHECKING

import numpy as np

from dsgd_bench.report.figures import style
from dsgd_bench.report.tables.numbers import TIMES, format_estimate, format_number
from dsgd_bench.tools.history.trends import ConfigHistory, HistoryEntry

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

SECONDS_PER_DAY = 86_400.0
"""Seconds per day; matplotlib represents dates as days since 1970."""

PANEL_HEIGHT_INCHES = 2.4
"""Height of one configuration's panel in inches."""


def draw_history(histories: Sequence[ConfigHistory]) -> "Figure":
    """Draw medians and intervals per configuration, marking significant changes."""
    from matplotlib.dates import AutoDateLocator, ConciseDateFormatter
    from matplotlib.figure import Figure

    size = (8.0, PANEL_HEIGHT_INCHES * len(histories) + 0.4)
    figure = Figure(figsize=size, layout="constrained")
    panels = figure.subplots(len(histories), sharex=True, squeeze=False)[:, 0]
    for axes, history in zip(panels, histories, strict=True):
        axes.set_title(history.name)
        axes.set_ylabel(f"time [{history.unit}]")
        drawable = [
            entry
            for entry in history.entries
            if entry.started and entry.time and entry.time.value < inf
        ]
        _draw_panel(axes, drawable)
    locator = AutoDateLocator()  # type: ignore[no-untyped-call]
    panels[-1].xaxis.set_major_locator(locator)
    formatter = ConciseDateFormatter(locator)  # type: ignore[no-untyped-call]
    panels[-1].xaxis.set_major_formatter(formatter)
    panels[-1].set_xlabel("start time (UTC)")
    return figure


def _draw_panel(axes: "Axes", entries: Sequence[HistoryEntry]) -> None:
    days = [
        datetime.fromisoformat(entry.started).timestamp() / SECONDS_PER_DAY
        for entry in entries
    ]
    times = [entry.time for entry in entries if entry.time]
    medians = [time.value for time in times]
    below = [time.value - time.low for time in times]
    finite = [
        value for time in times for value in (time.value, time.high) if isfinite(value)
    ]
    top = 1.2 * max(finite) if finite else 1.0
    # Missed targets can make an interval unbounded; clip it at the top of the panel.
    above = [min(time.high, top) - time.value for time in times]
    blue, orange = style.BLUE, style.ORANGE
    earlier = [entry.is_at_first_crossing for entry in entries]
    points = np.array([days, medians, below, above])
    for is_first in sorted(set(earlier)):  # no line joins the two kinds of time
        x, y, *errors = points[:, np.equal(earlier, is_first)]
        line, label = ("s:", "first crossing") if is_first else ("o-", "")
        axes.errorbar(x, y, yerr=errors, fmt=line, color=blue, capsize=3, label=label)
    if any(earlier):
        axes.legend(loc="lower left")
    for day, value, entry in zip(days, medians, entries, strict=True):
        if entry.is_significant and entry.change and entry.change.ratio:
            change = entry.change.ratio
            label = (
                format_estimate(change) if change.bound else format_number(change.value)
            )
            ratio = f"{TIMES} {label}"
            axes.plot([day], [value], "D", color=orange, markersize=9, zorder=3)
            axes.annotate(
                ratio,
                (day, value),
                xytext=(8, 6),
                textcoords="offset points",
                color=orange,
            )
    axes.set_ylim(0.0, top)

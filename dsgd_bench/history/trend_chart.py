"""Chart of the performance history of archived configurations."""

from collections.abc import Sequence
from datetime import datetime
from math import inf, isfinite
from typing import TYPE_CHECKING

from dsgd_bench.history.trends import Entry, History
from dsgd_bench.report.figures import style
from dsgd_bench.report.tables.numbers import TIMES, estimated, number

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

DAY = 86_400.0
"""Seconds per day; matplotlib represents dates as days since 1970."""

HEIGHT = 2.4
"""Height of one configuration's panel in inches."""


def draw(histories: Sequence[History]) -> "Figure":
    """Draw medians and intervals per configuration, marking significant changes."""
    from matplotlib.dates import AutoDateLocator, ConciseDateFormatter
    from matplotlib.figure import Figure

    size = (8.0, HEIGHT * len(histories) + 0.4)
    figure = Figure(figsize=size, layout="constrained")
    panels = figure.subplots(len(histories), sharex=True, squeeze=False)[:, 0]
    for axes, history in zip(panels, histories, strict=True):
        axes.set_title(history.name)
        axes.set_ylabel(f"time [{history.unit}]")
        _panel(axes, [entry for entry in history.entries if _is_drawn(entry)])
    days = AutoDateLocator()  # type: ignore[no-untyped-call]
    panels[-1].xaxis.set_major_locator(days)
    shown = ConciseDateFormatter(days)  # type: ignore[no-untyped-call]
    panels[-1].xaxis.set_major_formatter(shown)
    panels[-1].set_xlabel("start time (UTC)")
    return figure


def _is_drawn(entry: Entry) -> bool:
    """Return whether an entry has a date and a finite median."""
    return bool(entry.began and entry.time and entry.time.value < inf)


def _panel(axes: "Axes", entries: Sequence[Entry]) -> None:
    days = [datetime.fromisoformat(entry.began).timestamp() / DAY for entry in entries]
    known = [entry.time for entry in entries if entry.time]
    middle = [time.value for time in known]
    below = [time.value - time.low for time in known]
    finite = [at for time in known for at in (time.value, time.high) if isfinite(at)]
    top = 1.2 * max(finite) if finite else 1.0
    # Missed targets can make an interval unbounded; clip it at the top of the panel.
    above = [min(time.high, top) - time.value for time in known]
    blue, orange = style.SPAN_COLORS["transfer"], style.SPAN_COLORS["waiting"]
    axes.errorbar(days, middle, yerr=(below, above), fmt="o-", color=blue, capsize=3)
    for day, at, entry in zip(days, middle, entries, strict=True):
        if entry.told and entry.change and entry.change.found:
            change = entry.change.found.ratio
            shown = estimated(change) if change.bound else number(change.value)
            ratio = f"{TIMES} {shown}"
            axes.plot([day], [at], "D", color=orange, markersize=9, zorder=3)
            axes.annotate(
                ratio,
                (day, at),
                xytext=(8, 6),
                textcoords="offset points",
                color=orange,
            )
    axes.set_ylim(0.0, top)

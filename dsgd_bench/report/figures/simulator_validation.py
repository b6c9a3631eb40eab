"""Simulator validation figure: error in time per epoch, and staleness distributions."""

from collections.abc import Sequence
from typing import Any

import matplotlib as mpl
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.ticker import FuncFormatter, NullLocator

from dsgd_bench.analysis.simulator_validation import ValidationPair, staleness_cdfs
from dsgd_bench.report.export.records import FieldHeading, Record, identity_fields
from dsgd_bench.report.figures import style
from dsgd_bench.report.figures.drawing import Kind, legend
from dsgd_bench.report.tables.simulator_validation import pairs

CAPTION = (
    "simulated vs. measured: the error in time per epoch of each configuration, and"
    " the cumulative distribution of staleness."
)
BANDS = (5.0, 15.0)
"""Goals for the median and the largest error of the simulator, in percent."""
BROAD: dict[str, Any] = {"linewidth": 5.0, "alpha": 0.35}
"""Wide, translucent line style of measured CDFs; simulated ones are drawn on top."""


def has_data(pairs: Sequence[ValidationPair]) -> bool:
    """Return whether the simulation error is known for any pair."""
    return any(pair.error is not None for pair in pairs)


def simulated_beside_measured(pairs: Sequence[ValidationPair]) -> Figure:
    """Draw error versus rank count, and a panel for each algorithm with staleness."""
    stale = _stale(pairs)
    figure = Figure(figsize=(5.6 + 3.4 * len(stale), 4.2), layout="constrained")
    widths = (1.5, *(1.0 for _ in stale))
    panels = figure.subplots(1, 1 + len(stale), width_ratios=widths, squeeze=False)[0]
    look = style.series([pair.measured.algorithm for pair in pairs])
    _errors(panels[0], pairs, look)
    slowdowns = list(
        dict.fromkeys(_slowdown(p) for some in stale.values() for p in some)
    )
    colors = dict(zip(slowdowns, style.SERIES * len(slowdowns), strict=False))
    for axes, (algorithm, some) in zip(panels[1:], stale.items(), strict=True):
        _staleness(axes, some, colors)
        ranks = some[0].measured.group.first.trial.ranks
        axes.set_title(f"Staleness: {algorithm}, {ranks} ranks")
    if stale:
        panels[1].set_ylabel("cumulative fraction of gradients")
        panels[-1].legend(handles=_sides(colors), loc="lower right", fontsize=8.5)
    legend(figure, _names(look))
    return figure


def _errors(axes: Axes, pairs: Sequence[ValidationPair], look: style.Series) -> None:
    """Draw each pair's error, offsetting algorithms that have the same rank count."""
    ink = mpl.rcParams["text.color"]
    sizes = sorted({pair.measured.group.first.trial.ranks for pair in pairs})
    places = {size: place for place, size in enumerate(sizes)}
    names = list(look)
    for pair in pairs:
        if pair.error is None:
            continue
        name = pair.measured.algorithm
        aside = 0.6 * ((names.index(name) + 0.5) / len(names) - 0.5)
        place = places[pair.measured.group.first.trial.ranks] + aside
        color, marker, _ = look[name]
        axes.plot(place, 100 * pair.error, marker, color=color, alpha=0.8)
    for band in BANDS:
        axes.axhspan(-band, band, color=ink, alpha=0.06, linewidth=0)
        axes.annotate(
            f"± {band:.0f} %",
            (1.0, band),
            xycoords=("axes fraction", "data"),
            xytext=(0, -2),
            textcoords="offset points",
            ha="right",
            va="top",
            fontsize=8.5,
        )
    axes.axhline(0.0, color=ink, linewidth=0.9)
    axes.set_xticks(list(places.values()), [str(size) for size in sizes])
    axes.grid(visible=False, axis="x")
    axes.set(
        title="Time per epoch: simulated vs. measured",
        xlabel="ranks",
        ylabel="error [%]",
        xlim=(-0.5, len(sizes) - 0.5),
    )


def _stale(pairs: Sequence[ValidationPair]) -> dict[str, list[ValidationPair]]:
    """Return each algorithm's pairs with varying staleness, at its median rank count.

    With few ranks there is little staleness, and with many a straggler matters little.
    """
    found: dict[str, list[ValidationPair]] = {}
    for pair in pairs:
        if pair.distance is not None and _varies(pair):
            found.setdefault(pair.measured.algorithm, []).append(pair)
    for name, some in found.items():
        sizes = sorted({pair.measured.group.first.trial.ranks for pair in some})
        middle = sizes[len(sizes) // 2]
        found[name] = [p for p in some if p.measured.group.first.trial.ranks == middle]
    return found


def _varies(pair: ValidationPair) -> bool:
    return staleness_cdfs(pair.measured.group, pair.simulated.group)[0].size > 1


def _staleness(
    axes: Axes, pairs: Sequence[ValidationPair], colors: dict[str, str]
) -> None:
    """Draw the measured and simulated staleness CDFs per slowdown, on a log axis."""
    for pair in pairs:
        values, measured, simulated = staleness_cdfs(
            pair.measured.group, pair.simulated.group
        )
        color = colors[_slowdown(pair)]
        axes.step(values + 1, measured, where="post", color=color, **BROAD)
        axes.step(values + 1, simulated, where="post", color=color)
    axes.set(xscale="log", ylim=(0, 1.02), xlabel="staleness + 1 (log scale)")
    axes.xaxis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:g}"))
    axes.xaxis.set_minor_locator(NullLocator())


def _slowdown(pair: ValidationPair) -> str:
    return pair.measured.group.first.trial.slowdown


def _sides(colors: dict[str, str]) -> list[Line2D]:
    ink = mpl.rcParams["text.color"]
    return [
        Line2D([], [], color=ink, label="measured", **BROAD),
        Line2D([], [], color=ink, label="simulated"),
        *(
            Line2D([], [], color=color, label="no slowdown" if name == "none" else name)
            for name, color in colors.items()
        ),
    ]


def _names(look: style.Series) -> list[Line2D]:
    return [
        Line2D([], [], linestyle="", color=color, marker=marker, label=name)
        for name, (color, marker, _) in look.items()
    ]


def records(pairs: Sequence[ValidationPair]) -> list[Record]:
    """Return each pair's error and its measured and simulated staleness CDFs."""
    return [
        {
            **identity_fields(pair.measured),
            FieldHeading("ranks"): pair.measured.group.first.trial.ranks,
            FieldHeading("error", "1"): pair.error,
            FieldHeading("staleness", "count"): value,
            FieldHeading("measured", "1"): measured,
            FieldHeading("simulated", "1"): simulated,
        }
        for pair in pairs
        for value, measured, simulated in _stairs(pair)
    ]


def _stairs(pair: ValidationPair) -> list[tuple[float | None, ...]]:
    """Return (staleness, measured CDF, simulated CDF) rows, or one row of None."""
    found = staleness_cdfs(pair.measured.group, pair.simulated.group)
    return [*zip(*(each.tolist() for each in found), strict=True)] or [(None,) * 3]


FIGURE = Kind(
    "validation", CAPTION, simulated_beside_measured, records, pairs, has_data
)

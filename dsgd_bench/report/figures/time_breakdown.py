"""Figure of the time breakdown by category and the load balance across ranks."""

from collections.abc import Iterator, Sequence

import matplotlib as mpl
import numpy as np
from matplotlib.axes import Axes
from matplotlib.collections import PolyCollection
from matplotlib.figure import Figure

from dsgd_bench.analysis.display_names import name_label
from dsgd_bench.analysis.metrics.run_record import span_fractions
from dsgd_bench.report.export.fields import FieldHeading, Record
from dsgd_bench.report.export.records import identity_fields
from dsgd_bench.report.figures import style
from dsgd_bench.report.figures.drawing import Configs, FigureKind, add_legend, identity
from dsgd_bench.report.tables.results import time_categories, time_fractions

MAX_DOTS = 200
"""Maximum number of dots per run. With more ranks, evenly spaced quantiles of the step
count are drawn, including both extremes; 100,000 dots would make a 20 MB page."""

BAR_HEIGHT, MIN_LABELED_PERCENT = 0.74, 6.0

CAPTION = "time breakdown and load balance of the ranks, over all runs."


def has_data(configs: Configs) -> bool:
    """Return whether any configuration has a time breakdown."""
    return any(config.group.shares for config in configs)


def plot_time_breakdown(configs: Configs) -> Figure:
    """Draw each configuration's time breakdown as a bar, and its steps per rank."""
    shown = [config for config in configs if config.group.shares]
    slowdowns = [config.group.first.trial.slowdown for config in shown]
    shown.sort(key=lambda config: slowdowns.index(config.group.first.trial.slowdown))
    positions, headings = _bar_positions(shown)
    height = 0.34 * (max(positions) + 2) + 1.3
    figure = Figure(figsize=(9.6, height), layout="constrained")
    bars, dots = figure.subplots(1, 2, sharey=True, width_ratios=(3, 1))
    left = np.zeros(len(shown))
    for category in time_categories(shown):
        parts = np.array(
            [100.0 * time_fractions(each.group).get(category, 0.0) for each in shown]
        )
        _plot_segments(bars, category, np.array(positions), left, parts)
        left += parts
    for position, heading in headings:
        bars.annotate(heading, (0.3, position), va="center", weight="bold", size=9)
    bars.set_yticks(positions, [name_label(config.algorithm) for config in shown])
    bars.set(xlim=(0, 100), ylim=(max(positions) + 0.7, -0.6))
    bars.set_xlabel("fraction of the step time [%]")
    bars.tick_params(axis="y", length=0)
    bars.grid(visible=False, axis="y")
    _plot_load_balance(dots, shown, positions)
    add_legend(figure, *bars.get_legend_handles_labels())
    return figure


def _plot_segments(
    axes: Axes,
    category: str,
    positions: np.ndarray,
    left: np.ndarray,
    parts: np.ndarray,
) -> None:
    """Draw one category of all bars; a collection is much faster than ``barh``."""
    color = style.CATEGORY_COLORS[category]
    rectangles = []
    for position, start, part in zip(positions, left, parts, strict=True):
        top, bottom = position - BAR_HEIGHT / 2, position + BAR_HEIGHT / 2
        end = start + part
        rectangles.append([(start, top), (end, top), (end, bottom), (start, bottom)])
        if part >= MIN_LABELED_PERCENT:
            axes.text(
                start + part / 2,
                position,
                f"{part:.0f}",
                ha="center",
                va="center",
                color=style.contrasting_color(color),
                size=8.5,
                in_layout=False,
            )
    axes.add_collection(PolyCollection(rectangles, facecolors=color, label=category))


def _bar_positions(configs: Configs) -> tuple[list[float], list[tuple[float, str]]]:
    """Return the y positions of the bars, and of the heading above each slowdown."""
    positions: list[float] = []
    headings: list[tuple[float, str]] = []
    height, last = 0.0, None
    for config in configs:
        slowdown = config.group.first.trial.slowdown
        if slowdown != last:
            height += 0.35 if headings else 0.0
            headings.append((height, config.slowdown_name))
            height, last = height + 0.85, slowdown
        positions.append(height)
        height += 1.0
    return positions, headings


def _plot_load_balance(
    axes: Axes, configs: Configs, positions: Sequence[float]
) -> None:
    """Draw step counts relative to the run's mean, for at most `MAX_DOTS` ranks."""
    text_color = mpl.rcParams["text.color"]
    max_ratio = 1.0
    for config, position in zip(configs, positions, strict=True):
        for run in config.group.runs:
            steps = np.array(run.times.steps_per_rank, dtype=np.float64)
            if not steps.any():
                continue
            shown = np.linspace(0, steps.size - 1, min(steps.size, MAX_DOTS))
            ratio = np.sort(steps / steps.mean())[shown.round().astype(int)]
            max_ratio = max(max_ratio, ratio[-1])
            heights = np.full(ratio.size, position)
            axes.plot(ratio, heights, "o", color=text_color, alpha=0.35, markersize=5)
    axes.set(xlim=(-0.06 * max_ratio, 1.15 * max_ratio))
    axes.set_xlabel("steps per rank\n/ mean")
    axes.tick_params(axis="y", length=0)
    axes.spines["left"].set_visible(False)


def records(configs: Configs) -> Iterator[Record]:
    """Yield each rank's step count and time breakdown in each run."""
    shown = [(c, shares) for c in configs if (shares := time_fractions(c.group))]
    categories = dict.fromkeys(category for _, shares in shown for category in shares)
    for config, _ in shown:
        for run in config.group.runs:
            spans = run.times.seconds_per_rank.items()
            for rank, steps in enumerate(run.times.steps_per_rank):
                own = span_fractions({name: x[rank] for name, x in spans})
                own["other"] = own.get("other", 0.0) + own.get("snapshot", 0.0)
                yield {
                    **identity_fields(config),
                    FieldHeading("repeat"): run.trial.repeat,
                    FieldHeading("rank"): rank,
                    FieldHeading("steps", "count"): steps,
                    **{FieldHeading(x, "1"): own.get(x, 0.0) for x in categories},
                }


FIGURE = FigureKind("time", CAPTION, plot_time_breakdown, records, identity, has_data)

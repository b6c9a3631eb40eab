"""Heat map figure of the time that each worker spent blocked during a run."""

from collections.abc import Iterator, Sequence

import numpy as np
from matplotlib.axes import Axes
from matplotlib.cm import ScalarMappable
from matplotlib.colors import LinearSegmentedColormap, Normalize
from matplotlib.figure import Figure

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.display_names import name_label
from dsgd_bench.analysis.metrics.blocked_time import BlockedMap
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.report.export.fields import FieldHeading, Record
from dsgd_bench.report.export.records import identity_fields
from dsgd_bench.report.figures import style
from dsgd_bench.report.figures.drawing import Configs, FigureKind, identity

CAPTION = (
    "fraction of each worker's time spent in waiting and transfer, in the first run of"
    " each configuration; worker 0 is at the top."
)
PANELS_PER_ROW = 2
WORKER_ROW_INCHES, MIN_STRIPE_INCHES, MAX_STRIPE_INCHES = 0.02, 0.42, 1.5
"""Height of a worker's row, and minimum and maximum height of a stripe, in inches."""

COLORS = LinearSegmentedColormap.from_list("blocked", style.HEAT_COLORS)
SCALE = Normalize(0.0, 100.0)


def has_data(configs: Configs) -> bool:
    """Return whether any worker was ever blocked."""
    return any(np.nansum(_blocked_map(config).shares) > 0.0 for config in configs)


def plot_blocked_time(configs: Configs) -> Figure:
    """Draw one panel per slowdown, with one heat map stripe per algorithm."""
    shown = [config for config in configs if _blocked_map(config).shares.size]
    panels: dict[str, list[ConfigSummary]] = {}
    for config in shown:
        panels.setdefault(config.group.first.trial.slowdown, []).append(config)
    columns = min(len(panels), PANELS_PER_ROW)
    rows = -(-len(panels) // columns)
    workers = max(len(_blocked_map(config).shares) for config in shown)
    stripe = min(max(MIN_STRIPE_INCHES, WORKER_ROW_INCHES * workers), MAX_STRIPE_INCHES)
    max_stripes = max(map(len, panels.values()))
    size = (4.6 * columns + 1.0, (stripe * max_stripes + 0.5) * rows + 0.9)
    figure = Figure(figsize=size, layout="constrained")
    grid = figure.subplots(rows, columns, squeeze=False)
    for axes, panel_configs in zip(grid.flat, panels.values(), strict=False):
        _plot_stripes(axes, panel_configs)
        axes.set_title(panel_configs[0].slowdown_name)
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


def _first_run(config: ConfigSummary) -> RunMetrics:
    """Return a configuration's first run that took steps, or else its first run."""
    ran = [run for run in config.group.runs if run.times.blocked_map.shares.size]
    return ran[0] if ran else config.group.first


def _blocked_map(config: ConfigSummary) -> BlockedMap:
    return _first_run(config).times.blocked_map


def _plot_stripes(axes: Axes, configs: Sequence[ConfigSummary]) -> None:
    """Draw one stripe per configuration, with a row per worker, spanning its run."""
    for index, blocked in enumerate(map(_blocked_map, configs)):
        axes.imshow(
            100.0 * blocked.shares,
            cmap=COLORS,
            norm=SCALE,
            extent=(0.0, blocked.until, index + 0.44, index - 0.44),
            aspect="auto",
            interpolation="nearest",
        )
    longest = max(_blocked_map(config).until for config in configs)
    axes.set(xlim=(0.0, longest), ylim=(len(configs) - 0.5, -0.5))
    axes.set_yticks(
        range(len(configs)), [name_label(config.algorithm) for config in configs]
    )
    axes.tick_params(axis="y", length=0)
    axes.grid(visible=False)


def records(configs: Configs) -> Iterator[Record]:
    """Yield the blocked fraction of each worker in each time slice."""
    return (
        {
            **identity_fields(config),
            FieldHeading("repeat"): _first_run(config).trial.repeat,
            FieldHeading("rank"): rank,
            FieldHeading("time", "s"): _blocked_map(config).until * index / len(shares),
            FieldHeading("blocked", "1"): round(share, 4),
        }
        for config in configs
        for rank, shares in enumerate(_blocked_map(config).shares.tolist())
        for index, share in enumerate(shares)
        if np.isfinite(share)  # NaN after the worker has finished
    )


FIGURE = FigureKind("blocked", CAPTION, plot_blocked_time, records, identity, has_data)

"""The figure of the validation result per epoch, for trials that evaluate it."""

from collections.abc import Iterator

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.ticker import MaxNLocator

from dsgd_bench.report.export.fields import FieldHeading, Record
from dsgd_bench.report.export.records import identity_fields
from dsgd_bench.report.figures import style
from dsgd_bench.report.figures.drawing import Configs, FigureKind, add_legend, identity

PANELS_PER_ROW = 2

MAX_MARKED_POINTS = 30
"""Number of points up to which a curve has a marker at each."""


def _quantity(configs: Configs) -> str:
    runs = (run for config in configs for run in config.group.runs)
    return next(run.quality.epoch_quantity for run in runs if run.quality.epoch_curve)


def _caption(configs: Configs) -> str:
    return (
        f"{_quantity(configs)} of the average model against epochs, on the whole"
        " validation set; one line per run."
    )


def has_data(configs: Configs) -> bool:
    """Return whether any run was validated per epoch."""
    return any(True for _ in records(configs))


def plot_epochs(configs: Configs) -> Figure:
    """Draw one line per run, with one panel per slowdown."""
    panels = list(dict.fromkeys(c.group.first.trial.slowdown for c in configs))
    columns = min(len(panels), PANELS_PER_ROW)
    rows = -(-len(panels) // columns)
    size = (10.0 if columns > 1 else 7.4, 2.8 * rows + 0.4)
    figure = Figure(figsize=size, layout="constrained")
    grid = figure.subplots(rows, columns, sharey=True, squeeze=False)
    styles = style.assign_styles([config.algorithm for config in configs])
    lines: dict[str, Line2D] = {}
    for axes, slowdown in zip(grid.flat, panels, strict=False):
        shown = [c for c in configs if c.group.first.trial.slowdown == slowdown]
        lines |= _plot_runs(axes, shown, styles)
        axes.set(xlabel="epoch", xlim=(0.0, None))
        axes.set_title(shown[0].slowdown_name)
        axes.xaxis.set_major_locator(MaxNLocator(steps=[1, 2, 5, 10]))
    for axes in list(grid.flat)[len(panels) :]:
        axes.set_visible(False)
    for axes in grid[:, 0]:
        axes.set_ylabel(f"validation {_quantity(configs)}")
    add_legend(figure, list(lines.values()), list(lines))
    return figure


def _plot_runs(
    axes: Axes, configs: Configs, styles: style.SeriesStyles
) -> dict[str, Line2D]:
    lines = {}
    for config in configs:
        color, marker, dashes = styles[config.algorithm]
        for run in config.group.runs:
            if curve := run.quality.epoch_curve:
                (lines[config.algorithm],) = axes.plot(
                    *zip(*curve, strict=True),
                    color=color,
                    linestyle=dashes,
                    linewidth=1.4,
                    marker=marker if len(curve) <= MAX_MARKED_POINTS else "",
                    markersize=4,
                )
    return lines


def records(configs: Configs) -> Iterator[Record]:
    """Yield the points of every run's line."""
    return (
        {
            **identity_fields(config),
            FieldHeading("repeat"): run.trial.repeat,
            FieldHeading("epoch", "1"): epoch,
            FieldHeading(f"validation {run.quality.epoch_quantity}", "1"): value,
        }
        for config in configs
        for run in config.group.runs
        for epoch, value in run.quality.epoch_curve
    )


FIGURE = FigureKind("epochs", _caption, plot_epochs, records, identity, has_data)

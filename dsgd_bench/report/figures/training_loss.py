"""The figure of the training loss that a user's own loop has recorded."""

from collections.abc import Iterator

from matplotlib.figure import Figure

from dsgd_bench.report.export.fields import FieldHeading, Record
from dsgd_bench.report.export.records import identity_fields
from dsgd_bench.report.figures import style
from dsgd_bench.report.figures.drawing import Configs, FigureKind, add_legend, identity

CAPTION = (
    "mini-batch loss of the ranks' own models against time, averaged over all ranks in"
    " equal intervals; one line per run."
)


def has_data(configs: Configs) -> bool:
    """Return whether any run has recorded a loss."""
    return any(True for _ in records(configs))


def plot_training_loss(configs: Configs) -> Figure:
    """Draw one line per run, in the color of its algorithm."""
    figure = Figure(figsize=(7.4, 3.2), layout="constrained")
    axes = figure.subplots()
    styles = style.assign_styles([config.algorithm for config in configs])
    lines = {}
    for config in configs:
        color, _, dashes = styles[config.algorithm]
        for run in config.group.runs:
            if run.loop and run.loop.loss_curve:
                times, losses = zip(*run.loop.loss_curve, strict=True)
                (lines[config.algorithm],) = axes.plot(
                    times, losses, color=color, linestyle=dashes, marker="."
                )
    axes.set(xlabel="time [s]", ylabel="training loss", xlim=(0.0, None))
    add_legend(figure, list(lines.values()), list(lines))
    return figure


def records(configs: Configs) -> Iterator[Record]:
    """Yield the points of every run's line."""
    return (
        {
            **identity_fields(config),
            FieldHeading("repeat"): run.trial.repeat,
            FieldHeading("time", "s"): seconds,
            FieldHeading("loss", "1"): loss,
        }
        for config in configs
        for run in config.group.runs
        for seconds, loss in (run.loop.loss_curve if run.loop else ())
    )


FIGURE = FigureKind(
    "training-loss", CAPTION, plot_training_loss, records, identity, has_data
)

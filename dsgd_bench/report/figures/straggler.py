"""Figure of a straggler's effect on time per epoch: measured, predicted, published."""

from collections.abc import Sequence
from typing import Any

import matplotlib as mpl
import numpy as np
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from dsgd_bench.analysis.metrics import straggler
from dsgd_bench.report.export.records import (
    FieldHeading,
    Record,
    estimate_fields,
    identity_fields,
)
from dsgd_bench.report.figures import style as looks
from dsgd_bench.report.figures.drawing import Kind, Lines, legend, lines_of, plain_log
from dsgd_bench.report.tables.numbers import TIMES

CAPTION = (
    "slowdown of each algorithm (time per epoch relative to no straggler) against the"
    " straggler's slowdown; bars are confidence intervals, or ranges below 6 runs."
)

TOLERANCE = 0.05
"""Relative half-width of the acceptance band around the asynchronous prediction."""

SPREAD = 1.35
"""Largest factor over which markers at the same slowdown are spread horizontally."""


def has_data(lines: Lines) -> bool:
    """Return whether any configuration with a straggler has a baseline without one."""
    return any(
        line.relative_to_baseline and (line.group.first.trial.slow_factor or 1.0) > 1.0
        for line in lines
    )


def epoch_against_slowdown(lines: Lines) -> Figure:
    """Draw time per epoch relative to the no-slowdown baseline, with predictions."""
    shown = _shown(lines)
    free = [x for x in shown if x.group.first.trial.keeps_step is False]
    figure = Figure(figsize=(10 if free else 5.6, 4.6), layout="constrained")
    panels = figure.subplots(1, 2 if free else 1, squeeze=False)[0]
    style = looks.series([line.algorithm for line in lines])
    worst = max(line.group.first.trial.slow_factor or 1.0 for line in shown)
    factors = np.geomspace(1.0, worst, 100)
    _models(panels[0], shown, factors)
    _points(panels[0], shown, style)
    panels[0].set(xscale="log", yscale="log", title="All algorithms (log scale)")
    panels[0].set_ylabel(f"slowdown in time per epoch [{TIMES}]")
    plain_log(panels[0].yaxis)
    if free:
        _models(panels[1], free, factors, band=TOLERANCE)
        _points(panels[1], free, style)
        panels[1].set(xscale="log", title="Asynchronous algorithms")
        panels[1].margins(y=0.15)
    for axes in panels:
        axes.set_xlabel(f"slowdown of the straggler [{TIMES}] (log scale)")
        plain_log(axes.xaxis)
    legend(figure, _legend(panels, style))
    return figure


def _shown(lines: Lines) -> Lines:
    """Return the configurations with a slowdown factor and a no-slowdown baseline."""
    return [
        line
        for line in lines
        if line.group.first.trial.slow_factor and line.relative_to_baseline
    ]


def _legend(panels: Sequence[Axes], style: looks.Series) -> list[Any]:
    """Return one handle per label: algorithms, then predictions, then paper results."""
    pairs = [zip(*axes.get_legend_handles_labels(), strict=True) for axes in panels]
    named = {label: handle for pair in pairs for handle, label in pair}
    order = sorted(
        named, key=lambda name: (name not in style, not name.startswith("predicted"))
    )
    return [named[label] for label in order]


def _models(
    axes: Axes, lines: Lines, factors: np.ndarray, *, band: float = 0.0
) -> None:
    """Draw the predicted slowdown of synchronous and asynchronous algorithms."""
    row = max(
        (line.group.first for line in lines), key=lambda row: row.trial.slow_ranks
    )
    kinds = {line.group.first.trial.keeps_step for line in lines}
    ink = mpl.rcParams["text.color"]
    for kind, name, dash in (
        (True, "predicted: synchronous", "-"),
        (False, "predicted: asynchronous", "--"),
    ):
        if kind not in kinds:
            continue
        modeled = np.array(
            [
                straggler.predicted_slowdown(
                    row.trial.workers, row.trial.slow_ranks, s, synchronous=kind
                )
                for s in factors
            ]
        )
        axes.plot(factors, modeled, color=ink, linestyle=dash, linewidth=1, label=name)
        if band:
            low, high = modeled * (1 - band), modeled * (1 + band)
            label = f"predicted ± {100 * band:.0f} %"
            axes.fill_between(
                factors, low, high, color=ink, alpha=0.1, linewidth=0, label=label
            )


def _points(axes: Axes, lines: Lines, style: looks.Series) -> None:
    """Draw the measured ratios, offset to avoid overlap, and the published ratios."""
    labels = list(dict.fromkeys(line.algorithm for line in lines))
    for line in lines:
        found, factor = line.relative_to_baseline, line.group.first.trial.slow_factor
        if found is None or factor is None:
            continue
        color, marker, _ = style[line.algorithm]
        apart = min(1.05, SPREAD ** (1 / len(labels)))
        aside = apart ** (labels.index(line.algorithm) - (len(labels) - 1) / 2)
        axes.errorbar(
            factor * aside,
            found.value,
            yerr=[[found.value - found.low], [found.high - found.value]],
            color=color,
            marker=marker,
            linestyle="",
            markersize=6,
            capsize=3,
            label=line.algorithm,
        )
    _paper_points(axes, lines)


def _paper_points(axes: Axes, lines: Lines) -> None:
    """Draw the AD-PSGD paper's results as open markers, if the setup matches it."""
    ink = mpl.rcParams["text.color"]
    drawn = set()
    for line in lines:
        points = straggler.published_points(line.group.first.trial.facts)
        if line.paper is None or points[0].algorithm in drawn:
            continue
        drawn.add(points[0].algorithm)
        axes.plot(
            [point.factor for point in points],
            [point.ratio for point in points],
            linestyle="",
            marker="o" if line.group.first.trial.keeps_step else "D",
            markersize=11,
            markerfacecolor="none",
            color=ink,
            label=f"AD-PSGD paper: {points[0].algorithm}",
        )


def records(lines: Lines) -> list[Record]:
    """Return each configuration's measured, predicted and published slowdown."""
    return [
        {
            **identity_fields(line),
            FieldHeading("slow_factor", "1"): line.group.first.trial.slow_factor,
            **estimate_fields("own_slowdown", "1", line.relative_to_baseline),
            FieldHeading("model_slowdown", "1"): line.predicted_slowdown,
            FieldHeading("paper_slowdown", "1"): line.paper,
        }
        for line in _shown(lines)
    ]


FIGURE = Kind("slowdown", CAPTION, epoch_against_slowdown, records, lines_of, has_data)

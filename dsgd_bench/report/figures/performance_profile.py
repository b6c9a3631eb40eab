"""Performance profile figure: how often each algorithm is close to the fastest.

For each algorithm, the profile shows the fraction of conditions under which it takes at
most `tau` times as long as the fastest algorithm. See E. D. Dolan, J. J. Moré,
"Benchmarking optimization software with performance profiles", 2002.
"""

from collections.abc import Mapping, Sequence
from math import inf

import numpy as np
from matplotlib.figure import Figure
from matplotlib.lines import Line2D

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.report.export.fields import FieldHeading, Record
from dsgd_bench.report.figures import style
from dsgd_bench.report.figures.drawing import FigureKind, add_legend, label_log_axis
from dsgd_bench.report.study import StudyReport
from dsgd_bench.report.tables.numbers import TIMES

CAPTION = (
    "performance profile: the fraction of conditions in which an algorithm is within a"
    " given factor of the fastest one; higher is better."
)

MIN_CONDITIONS = 4
"""Minimum number of conditions for a profile; with fewer, the table is clearer."""

MAX_RATIO = 100.0
"""Largest time ratio shown on the x axis."""

TimeRatios = Mapping[str, Sequence[float]]
"""For each algorithm, its time under each condition divided by the fastest time."""


def time_ratios(study: StudyReport) -> TimeRatios:
    """Return each algorithm's time ratios in ascending order; a miss is infinite.

    The result is empty if the study has too few conditions or only one algorithm, or if
    the algorithms did not run under the same conditions.
    """
    conditions: dict[tuple[str, str], list[ConfigSummary]] = {}
    for config in study.configs:
        key = config.case, config.group.first.trial.slowdown
        conditions.setdefault(key, []).append(config)
    ratios: dict[str, list[float]] = {}
    covered: dict[str, set[tuple[str, str]]] = {}
    for key, configs in conditions.items():
        fastest = min(map(median_seconds, configs))
        if 0.0 < fastest < inf:  # no ranking if the target is met at once or never
            for config in configs:
                ratios.setdefault(config.algorithm, []).append(
                    median_seconds(config) / fastest
                )
                covered.setdefault(config.algorithm, set()).add(key)
    distinct = {frozenset(keys) for keys in covered.values()}
    if len(ratios) < 2 or len(distinct) != 1 or len(distinct.pop()) < MIN_CONDITIONS:
        return {}
    return {name: sorted(values) for name, values in ratios.items()}


def plot_profile(ratios: TimeRatios) -> Figure:
    """Draw each algorithm's profile as a step function."""
    figure = Figure(figsize=(6.4, 3.8), layout="constrained")
    axes = figure.subplots()
    styles = style.assign_styles(list(ratios))
    finite = [ratio for values in ratios.values() for ratio in values if ratio < inf]
    end = min(1.05 * max(finite), MAX_RATIO)
    for name, values in ratios.items():
        steps = np.minimum([1.0, *values, inf], 2 * MAX_RATIO)  # past the right edge
        fractions = np.append(np.arange(len(values) + 1), len(values)) / len(values)
        series_style = styles[name]
        axes.step(
            steps, fractions, series_style.dash, where="post", color=series_style.color
        )
    axes.set(xscale="log", xlim=(1.0, end), ylim=(0.0, 1.02))
    axes.set_xlabel(f"time relative to the fastest algorithm [{TIMES}] (log scale)")
    axes.set_ylabel("fraction of conditions")
    label_log_axis(axes.xaxis)
    add_legend(
        figure,
        [
            Line2D(
                [],
                [],
                color=series_style.color,
                linestyle=series_style.dash,
                label=name,
            )
            for name, series_style in styles.items()
        ],
    )
    return figure


def records(ratios: TimeRatios) -> list[Record]:
    """Return the time ratio and cumulative fraction at each step of each profile."""
    return [
        {
            FieldHeading("algorithm"): name,
            FieldHeading("over_fastest", "1"): ratio,
            FieldHeading("share", "1"): position / len(values),
        }
        for name, values in ratios.items()
        for position, ratio in enumerate(values, start=1)
    ]


FIGURE = FigureKind("profile", CAPTION, plot_profile, records, time_ratios)

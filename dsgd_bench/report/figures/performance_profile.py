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
from dsgd_bench.report.export.records import FieldHeading, Record
from dsgd_bench.report.figures import style as looks
from dsgd_bench.report.figures.drawing import Kind, legend, plain_log
from dsgd_bench.report.study import Study
from dsgd_bench.report.tables.numbers import TIMES

CAPTION = (
    "performance profile: the fraction of conditions in which an algorithm is within a"
    " given factor of the fastest one; higher is better."
)

FEWEST = 4
"""Minimum number of conditions for a profile; with fewer, the table is clearer."""

FARTHEST = 100.0
"""Largest time ratio shown on the x axis."""

Profile = Mapping[str, Sequence[float]]
"""For each algorithm, its time under each condition divided by the fastest time."""


def profile(study: Study) -> Profile:
    """Return each algorithm's time ratios in ascending order; a miss is infinite.

    The result is empty if the study has too few conditions or only one algorithm, or if
    the algorithms did not run under the same conditions.
    """
    conditions: dict[tuple[str, str], list[ConfigSummary]] = {}
    for line in study.lines:
        key = line.case, line.group.first.trial.slowdown
        conditions.setdefault(key, []).append(line)
    ratios: dict[str, list[float]] = {}
    covered: dict[str, set[tuple[str, str]]] = {}
    for key, lines in conditions.items():
        first = min(map(median_seconds, lines))
        if 0.0 < first < inf:  # no ranking if the target is met at once or never
            for line in lines:
                ratios.setdefault(line.algorithm, []).append(
                    median_seconds(line) / first
                )
                covered.setdefault(line.algorithm, set()).add(key)
    distinct = {frozenset(keys) for keys in covered.values()}
    if len(ratios) < 2 or len(distinct) != 1 or len(distinct.pop()) < FEWEST:
        return {}
    return {name: sorted(values) for name, values in ratios.items()}


def share_against_ratio(ratios: Profile) -> Figure:
    """Draw each algorithm's profile as a step function."""
    figure = Figure(figsize=(6.4, 3.8), layout="constrained")
    axes = figure.subplots()
    style = looks.series(list(ratios))
    known = [each for values in ratios.values() for each in values if each < inf]
    end = min(1.05 * max(known), FARTHEST)
    for name, values in ratios.items():
        steps = np.minimum([1.0, *values, inf], 2 * FARTHEST)  # past the right edge
        shares = np.append(np.arange(len(values) + 1), len(values)) / len(values)
        look = style[name]
        axes.step(steps, shares, look.dash, where="post", color=look.color)
    axes.set(xscale="log", xlim=(1.0, end), ylim=(0.0, 1.02))
    axes.set_xlabel(f"time relative to the fastest algorithm [{TIMES}] (log scale)")
    axes.set_ylabel("fraction of conditions")
    plain_log(axes.xaxis)
    legend(
        figure,
        [
            Line2D([], [], color=look.color, linestyle=look.dash, label=name)
            for name, look in style.items()
        ],
    )
    return figure


def records(ratios: Profile) -> list[Record]:
    """Return the time ratio and cumulative fraction at each step of each profile."""
    return [
        {
            FieldHeading("algorithm"): name,
            FieldHeading("over_fastest", "1"): ratio,
            FieldHeading("share", "1"): place / len(values),
        }
        for name, values in ratios.items()
        for place, ratio in enumerate(values, start=1)
    ]


FIGURE = Kind("profile", CAPTION, share_against_ratio, records, profile)

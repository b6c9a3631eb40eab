"""Table for scaling studies: excess loss versus total gradients, and speedup."""

from collections.abc import Iterator, Sequence
from itertools import groupby

from dsgd_bench.analysis.metrics.scaling import (
    ScalingCurve,
    average_model_excess,
    local_model_excess,
    median_slope,
    reference_curve,
    scaling_curves,
    speedup,
    target_excess,
)
from dsgd_bench.report.study import Study
from dsgd_bench.report.tables.numbers import DASH, estimated, number
from dsgd_bench.report.tables.results import Column, Table

TITLE = "excess loss vs. total gradients"
ALL = "all"
"""Entry in the workers column for the row with the median over all worker counts."""

HEADS = (
    Column("algorithm", "", str, left=True),
    Column("workers", "", str),
    Column("gradients", "n K", str),
    Column("slope", "average model", str),
    Column("slope", "local models", str),
    Column("excess loss", "average model", str),
    Column("excess loss", "local models", str),
    Column("speedup", "steps", str),
    Column("speedup", "time", str),
)


def table(study: Study) -> Table | None:
    """Return the table of one study; None if it does not vary workers and gradients."""
    every = scaling_curves(study.rows)
    cells: list[tuple[str, ...]] = []
    rules = []
    for _, same in groupby(every, lambda curve: curve.algorithm):
        rules.append(len(cells))
        cells += _block(list(same), every)
    return Table(HEADS, tuple(cells), tuple(rules[1:])) if cells else None


def notes(study: Study) -> list[str]:
    """Return the explanatory notes printed below the table."""
    every = scaling_curves(study.rows)
    at, base = number(target_excess(every)), reference_curve(every)
    return [
        "excess loss: the loss minus the minimum loss, averaged over the run; shown for"
        " the run with the most gradients. local models: the mean over the workers.",
        "slope: exponent of a power law fitted to the excess loss; theory predicts -0.5"
        f" for lr = c sqrt(n / K). {ALL}: median over the worker counts.",
        f"speedup: in steps per worker and in time, relative to {base.algorithm} with"
        f" n = {base.workers}, to reach an excess loss of {at} with the average model.",
    ]


def _block(
    same: Sequence[ScalingCurve], every: Sequence[ScalingCurve]
) -> Iterator[tuple[str, ...]]:
    """Yield one algorithm's rows: one per worker count, then the median slopes.

    The median row is omitted if there is only one worker count.
    """
    for curve in same:
        last = curve.rows[-1]
        yield (
            curve.algorithm,
            str(curve.workers),
            f"{curve.gradients[0]}{DASH}{curve.gradients[-1]}",
            number(curve.slope(average_model_excess)),
            number(curve.slope(local_model_excess)),
            number(last.quality.excess),
            number(last.quality.local_excess),
            number(speedup(curve, every, "steps")),
            number(speedup(curve, every, "seconds")),
        )
    if len(same) > 1:
        both = [
            estimated(median_slope(same, of))
            for of in (average_model_excess, local_model_excess)
        ]
        yield (same[0].algorithm, ALL, "", *both, "", "", "", "")

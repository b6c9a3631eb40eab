"""The law that converts the statistics of marked gradients into a sample factor.

The factor is the samples to target divided by the least samples. With n workers, and
s the batch of a worker divided by the critical batch:

    factor = 1 + n s                                 the global batch
             + a max(unseen - (n - 1) / 2, 0) s      late gradients
             + b n sqrt(spread s)                    differing models

Momentum raises the critical batch of all-reduce, but does not help against delay. The
weight a therefore contains the ratio of two critical batches, which differs much
between workloads, and it has the wider interval.

``make results PARTS=calibration`` measures the runs behind `CALIBRATION`. The constants
stay fixed while a new fit is close to them, so that hours remain comparable.
"""

import math
from typing import NamedTuple

from dsgd_bench.analysis.stats.medians import Interval


class Calibration(NamedTuple):
    """The fitted constants of the law.

    `scatter` is the factor by which a run may differ from the law with the weights of
    its own workload. The interval of a weight is that for an unknown workload.
    """

    delay: Interval
    spread: Interval
    scatter: float


CALIBRATION = Calibration(
    delay=Interval(1.89, 0.438, 12.2), spread=Interval(0.27, 0.13, 0.682), scatter=1.22
)

CAUTIOUS_CALIBRATION = CALIBRATION._replace(delay=CALIBRATION.delay._replace(value=4.4))
"""About the weight of delay of the workload that depends most on momentum. Published
runs imply at least as much, so advice must also hold with it."""

MAX_WORKERS, MAX_SPREAD = 32, 1.8
"""The most workers and the largest spread in the calibration."""

NEGLIGIBLE_COST = 1.01
"""A factor this close to all-reduce's does not depend on the calibration."""


def evaluate_law(
    calibration: Calibration, workers: int, unseen: float, spread: float, share: float
) -> Interval:
    """Return the factor under given constants; `share` is s of the module's formula.

    No end of the interval is below all-reduce's factor, and both ends approach that
    factor as a run becomes exact.
    """
    exact = 1 + workers * share
    late = max(unseen - (workers - 1) / 2, 0.0) * share
    drift = workers * math.sqrt(max(spread, 0.0) * share)
    value, low, high = (
        exact + a * late + b * drift
        for a, b in zip(calibration.delay, calibration.spread, strict=True)
    )
    # The errors of the weights and the scatter are independent, so their squares add.
    scatter = math.log(min(calibration.scatter, high / exact))
    below, above = (
        math.exp(math.hypot(math.log(end / value), scatter)) for end in (low, high)
    )
    return Interval(value, max(value / below, exact), value * above)


def predict_factor(
    workers: int, unseen: float, spread: float, *, batch: int, critical_batch: float
) -> Interval:
    """Return the sample factor of a run with `batch` samples per worker."""
    return evaluate_law(CALIBRATION, workers, unseen, spread, batch / critical_batch)


def describe_extrapolation(
    workers: int, unseen: float, spread: float, *, batch: int, critical_batch: float
) -> str:
    """Describe the inputs outside the calibrated range; empty if there are none."""
    share = batch / critical_batch
    value = evaluate_law(CALIBRATION, workers, unseen, spread, share).value
    if value < NEGLIGIBLE_COST * (1 + workers * share):
        return ""
    if workers > MAX_WORKERS:
        return f"more than {MAX_WORKERS} workers"
    if spread > MAX_SPREAD:
        return "models that differ more than in the calibration"
    return ""

"""Robust fit of latency and bandwidth to times measured at several message sizes.

Sizes and times span many orders of magnitude, so the fit uses log ratios: a factor of 2
counts the same in either direction. Single sizes can be outliers because of protocol
switches and cache effects, so large residuals are down-weighted (P. Huber, "Robust
estimation of a location parameter", Annals of Mathematical Statistics 35, 1964).

The bandwidth is fitted to large messages only, since models are large. Small messages
can appear faster because of buffers or the token buckets of shaped links: on 200 Mbit/s
links, a fit to all sizes gave 270 Mbit/s.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

ITERATIONS = 100
"""Number of reweighted Gauss-Newton iterations; the fit converges much earlier."""

HUBER_FACTOR = 1.345 * 1.4826
"""Huber threshold as a multiple of the median absolute residual. With normal noise, the
fit has 95 % of the efficiency of least squares."""

LARGE_SIZE_FRACTION = 1 / 16
"""Smallest size used to fit the bandwidth, as a fraction of the largest size."""

MAX_RELATIVE_STEP = 0.9
"""Largest relative decrease of the fitted times per iteration; keeps them positive."""

MIN_HUBER_THRESHOLD = 1e-6
"""Lower limit of the Huber threshold; smaller residuals always have full weight."""

BITS = 8

Vector = NDArray[np.float64]


@dataclass(frozen=True)
class CostFit:
    """Linear cost model ``t(m) = seconds + 8 m / rate`` for a message of m bytes.

    Attributes
    ----------
    seconds : float
        Latency: the time of an empty message.
    rate : float
        Bandwidth in bit/s; 0 if the time does not depend on the size.
    residual_median, residual_max : float
        Median and maximum error of the fit, relative to the measured times.
    """

    seconds: float
    rate: float
    residual_median: float
    residual_max: float


def fit_cost_model(sizes: Sequence[int], times: Sequence[float]) -> CostFit:
    """Fit the cost model, with non-negative latency and time per byte.

    Parameters
    ----------
    sizes : sequence of int
        Message sizes in bytes. With only one distinct size, the bandwidth is 0.
    times : sequence of float
        Measured times in seconds, all positive.
    """
    if len(set(sizes)) == 1:
        return CostFit(float(np.median(times)), 0.0, 0.0, 0.0)
    m, t = np.asarray(sizes, float), np.asarray(times, float)
    ones, large = np.ones((len(t), 1)), m >= LARGE_SIZE_FRACTION * m.max()
    design = np.column_stack([ones, m])
    per_byte = _fit_huber(design[large], t[large])[1].item()
    latency = _fit_huber(ones, t, per_byte * m)[0].item()
    errors = np.abs((latency + per_byte * m) / t - 1)
    bandwidth = BITS / per_byte if per_byte else 0.0
    return CostFit(latency, bandwidth, float(np.median(errors)), float(errors.max()))


def _fit_huber(columns: Vector, t: Vector, offset: Vector | float = 0.0) -> Vector:
    """Return the coefficients c for which ``columns @ c + known`` best fits `t`."""
    weights, fitted, residuals = np.ones(len(t)), t, np.zeros(len(t))
    for _ in range(ITERATIONS):
        # Linearize: log t = log fitted + d fitted / fitted; fitted is linear in c.
        target = 1 + np.maximum(residuals, -MAX_RELATIVE_STEP) - offset / fitted
        coefficients = _solve_nonnegative(columns / fitted[:, None], target, weights)
        fitted = columns @ coefficients + offset
        residuals = np.log(t / fitted)
        threshold = max(
            HUBER_FACTOR * float(np.median(np.abs(residuals))), MIN_HUBER_THRESHOLD
        )
        weights = threshold / np.maximum(np.abs(residuals), threshold)
    return coefficients


def _solve_nonnegative(columns: Vector, target: Vector, weights: Vector) -> Vector:
    """Solve ``columns @ c = target`` by weighted non-negative least squares.

    There are one or two columns. If the unconstrained solution has a negative
    coefficient, the constrained solution has that coefficient at 0.
    """
    root = np.sqrt(weights)
    scale = np.linalg.norm(columns, axis=0)  # the columns differ greatly in magnitude
    scaled = root[:, None] * columns / scale
    coefficients: Vector = np.linalg.lstsq(scaled, root * target, rcond=None)[0] / scale
    if (coefficients >= 0).all():
        return coefficients
    if len(coefficients) == 1:
        return np.zeros(1)
    kept = int(np.argmax(coefficients >= 0))
    column = columns[:, kept]
    coefficients = np.zeros(2)
    coefficients[kept] = (weights * column) @ target / (weights @ column**2)
    return coefficients

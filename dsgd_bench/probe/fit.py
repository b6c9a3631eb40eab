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

ROUNDS = 100
"""Number of reweighted Gauss-Newton iterations; the fit converges much earlier."""

USUAL = 1.345 * 1.4826
"""Huber threshold as a multiple of the median absolute residual. With normal noise, the
fit has 95 % of the efficiency of least squares."""

LONG = 1 / 16
"""Smallest size used to fit the bandwidth, as a fraction of the largest size."""

LONGEST_STEP = 0.9
"""Largest relative decrease of the fitted times per iteration; keeps them positive."""

SMALLEST = 1e-6
"""Lower limit of the Huber threshold; smaller residuals always have full weight."""

BITS = 8

Vector = NDArray[np.float64]


@dataclass(frozen=True)
class Line:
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


def line(sizes: Sequence[int], times: Sequence[float]) -> Line:
    """Fit the cost model, with non-negative latency and time per byte.

    Parameters
    ----------
    sizes : sequence of int
        Message sizes in bytes. With only one distinct size, the bandwidth is 0.
    times : sequence of float
        Measured times in seconds, all positive.
    """
    if len(set(sizes)) == 1:
        return Line(float(np.median(times)), 0.0, 0.0, 0.0)
    m, t = np.asarray(sizes, float), np.asarray(times, float)
    ones, long = np.ones((len(t), 1)), m >= LONG * m.max()
    both = np.column_stack([ones, m])
    per_byte = _fitted(both[long], t[long])[1].item()
    seconds = _fitted(ones, t, per_byte * m)[0].item()
    apart = np.abs((seconds + per_byte * m) / t - 1)
    rate = BITS / per_byte if per_byte else 0.0
    return Line(seconds, rate, float(np.median(apart)), float(apart.max()))


def _fitted(columns: Vector, t: Vector, known: Vector | float = 0.0) -> Vector:
    """Return the coefficients c for which ``columns @ c + known`` best fits `t`."""
    weights, fitted, off = np.ones(len(t)), t, np.zeros(len(t))
    for _ in range(ROUNDS):
        # Linearize: log t = log fitted + d fitted / fitted; fitted is linear in c.
        target = 1 + np.maximum(off, -LONGEST_STEP) - known / fitted
        found = _bounded(columns / fitted[:, None], target, weights)
        fitted = columns @ found + known
        off = np.log(t / fitted)
        usual = max(USUAL * float(np.median(np.abs(off))), SMALLEST)
        weights = usual / np.maximum(np.abs(off), usual)
    return found


def _bounded(columns: Vector, target: Vector, weights: Vector) -> Vector:
    """Solve ``columns @ found = target`` by weighted non-negative least squares.

    There are one or two columns. If the unconstrained solution has a negative
    coefficient, the constrained solution has that coefficient at 0.
    """
    root = np.sqrt(weights)
    scale = np.linalg.norm(columns, axis=0)  # the columns differ greatly in magnitude
    scaled = root[:, None] * columns / scale
    found: Vector = np.linalg.lstsq(scaled, root * target, rcond=None)[0] / scale
    if (found >= 0).all():
        return found
    if len(found) == 1:
        return np.zeros(1)
    kept = int(np.argmax(found >= 0))
    alone = columns[:, kept]
    found = np.zeros(2)
    found[kept] = (weights * alone) @ target / (weights @ alone**2)
    return found

"""Load balancing: the division of a global batch among ranks of different speed.

Studies and training loops use this one rule. It does not communicate: ranks that pass
the same measurements to their `Balancer` get the same shares.

A rank's time for b samples is modeled as c (f + b). The cost c is the rank's own. The
fixed part f, in samples, is common to all ranks, and is estimated from the effect of
the last change of shares.
"""

import heapq
import math

import numpy as np
from numpy.typing import ArrayLike, NDArray

from dsgd_bench.errors import ConfigError

Floats = NDArray[np.float64]
Shares = tuple[int, ...]
"""The number of samples of each rank."""

WINDOW_STEPS = (5, 10, 20, 40)
"""Numbers of recent steps that are tested: a small difference needs many steps."""

TOLERANCE = 0.03
"""Relative difference from the median rank's time that never changes the shares."""

STANDARD_ERRORS = 6.0
"""Margin for timing noise; it is wide because every rank is tested in every step."""

PERSISTENCE = 0.6
"""Fraction of a rank's typical difference that each of the latest steps must show."""

MIN_GAIN = 0.1
"""Fraction of the step time that unequal shares must save over equal shares."""

MAX_FIXED_BATCHES = 4
"""Largest plausible fixed part of a gradient's time, in batches of the mean size."""

GROSS_FACTOR, REPEAT_TOLERANCE = 2.0, 0.15
"""Ratio of two ranks' times for which two steps suffice at the start of a run, and the
relative difference within which each rank must repeat its time in them."""


def divide_batch(
    total: int,
    speeds: ArrayLike,
    limits: ArrayLike | None = None,
    fixed: float = 0.0,
    least: int = 1,
) -> Shares:
    """Divide `total` samples so that the last rank finishes as early as possible.

    Every rank gets at least one sample, so that its speed can still be measured. If
    there are fewer samples than ranks, the fastest ranks get one each.

    Parameters
    ----------
    speeds : array of shape (ranks,)
        Positive speeds or fixed shares, in any unit.
    limits : int or array of shape (ranks,), optional
        The largest number of samples that a rank can take.
    fixed : float
        The part of a rank's time that does not shrink with its batch, in samples.
    least : int
        The smallest share, as far as `total` and the limits allow it.

    Raises
    ------
    ConfigError
        If a speed is not positive, or the limits cannot hold `total` samples.
    """
    speed = np.asarray(speeds, np.float64)
    if not (np.isfinite(speed) & (speed > 0)).all():
        raise ConfigError(f"shares must be positive numbers, not {speed.tolist()}")
    limit = _checked_limits(total, len(speed), limits)
    if total < len(speed):
        fastest = np.argsort(-speed, kind="stable")[:total]
        return tuple(int(rank in fastest) for rank in range(len(speed)))
    low = np.minimum(limit, min(least, total // len(speed)))
    # Bisect for the common finishing time, then hand out the remainder one by one.
    early, late = 0.0, (total + fixed) / speed.min()
    for _ in range(60):
        if (late - early) * speed.max() < 1:  # at most one more sample for each rank
            break
        middle = (early + late) / 2
        fits = np.clip(np.floor(middle * speed - fixed), low, limit).sum() <= total
        early, late = (middle, late) if fits else (early, middle)
    shares = np.clip(np.floor(early * speed - fixed), low, limit).astype(int).tolist()

    def finish_with_one_more(rank: int) -> tuple[float, int]:
        full = shares[rank] >= limit[rank]
        return math.inf if full else (fixed + shares[rank] + 1) / speed[rank], rank

    queue = sorted(map(finish_with_one_more, range(len(speed))))
    for _ in range(total - sum(shares)):
        rank = queue[0][1]
        shares[rank] += 1
        heapq.heapreplace(queue, finish_with_one_more(rank))
    return tuple(shares)


def _checked_limits(total: int, ranks: int, limits: ArrayLike | None) -> Floats:
    """Return one limit per rank, after checking that they can hold `total` samples."""
    limit = np.asarray(max(total, 1) if limits is None else limits, np.float64)
    if limit.shape not in ((), (ranks,)):
        raise ConfigError(
            f"there are {limit.size} batch size limits for {ranks} ranks: give one "
            "number, or one per rank"
        )
    limit = np.floor(np.broadcast_to(limit, ranks))
    if not (limit.min() >= 1 and limit.sum() >= total):
        raise ConfigError(
            f"batch size limits of {limit.min():g} to {limit.max():g} on {ranks} ranks "
            f"cannot hold a global batch of {total} samples with at least one per "
            "rank: raise the limits or reduce the batch size"
        )
    return limit


class Balancer:
    """Shares of a global batch that follow the ranks' measured compute times.

    The shares start equal. They change only if a rank's time has differed from the
    median rank's in several consecutive steps, and by more than the timing noise
    explains. Single slow steps, such as a pause, therefore change nothing. At the start
    of a run, two steps suffice for a gross imbalance.

    Parameters
    ----------
    total : int
        Number of samples in a full global batch.
    limits : int or array of shape (ranks,), optional
        The largest number of samples that a rank can take.
    least : int
        The smallest number.

    Attributes
    ----------
    state : array of float64
        Everything that has been learned. Overwrite it in place to resume.

    Raises
    ------
    ConfigError
        If the limits cannot hold `total` samples.
    """

    def __init__(
        self, total: int, ranks: int, limits: ArrayLike | None = None, least: int = 1
    ) -> None:
        self._total, self._limits, self._least = total, limits, least
        self._equal = divide_batch(total, np.ones(ranks), limits)
        self.state = np.zeros(2 + (3 + WINDOW_STEPS[-1]) * ranks)
        self._steps, self._fixed = self.state[0:1], self.state[1:2]
        rows = self.state[2:].reshape(-1, ranks)
        self._shares, self._former_shares, self._former_times = rows[:3]
        self._log_times = rows[3:]  # of the steps with the current shares, newest first
        self._shares[:] = self._equal

    @property
    def shares(self) -> Shares:
        """The number of samples of each rank in a full global batch."""
        return tuple(self._shares.astype(int).tolist())

    def record(self, seconds: ArrayLike) -> bool:
        """Store a step with the current shares for `adapt`; return whether it counts.

        Parameters
        ----------
        seconds : array of shape (ranks,)
            Each rank's compute time, without the time that it waited for others. The
            step is ignored unless all are positive.
        """
        times = np.asarray(seconds, np.float64)
        if not (times.min() > 0 and times.max() < math.inf):
            return False
        self._log_times[1:] = self._log_times[:-1]
        self._log_times[0] = np.log(times)
        self._steps += 1
        return True

    def adapt(self) -> bool:
        """Learn from the recorded steps, and return whether the shares changed."""
        typical = _uneven_times(self._log_times[: int(self._steps.item())])
        return self._adapt_early() if typical is None else self._rebalance(typical)

    def _adapt_early(self) -> bool:
        """Correct a gross imbalance in a run's first steps, too few for a test.

        Later, two slow steps are more likely to be a passing disturbance.
        """
        if self._former_shares.any() or not 2 <= self._steps.item() < WINDOW_STEPS[0]:
            return False
        latest, previous = self._log_times[:2]
        if np.abs(latest - previous).max() > REPEAT_TOLERANCE:
            return False
        times = np.exp(np.minimum(latest, previous))
        median = np.median(times)
        times[np.abs(times / median - 1) < REPEAT_TOLERANCE] = median
        return times.max() >= GROSS_FACTOR * times.min() and self._rebalance(times)

    def _rebalance(self, times: Floats) -> bool:
        """Adopt the best shares for these times, if they are worth a change."""
        fixed = self._estimate_fixed_part(times)
        speeds = (fixed + self._shares) / times
        median = np.median(speeds)
        speeds[np.abs(speeds / median - 1) < 2 * TOLERANCE] = median  # rounding errors

        def step_time(shares: ArrayLike) -> float:
            return float(((fixed + np.asarray(shares)) / speeds).max())

        shares = divide_batch(self._total, speeds, self._limits, fixed, self._least)
        gain_needed = MIN_GAIN if self.shares == self._equal else MIN_GAIN / 2
        is_faster = step_time(shares) <= (1 - TOLERANCE) * step_time(self._shares)
        # A rank that has recovered gets its work back, even for a small gain.
        recovers = (np.asarray(shares) >= (1 + MIN_GAIN) * self._shares + 1).any()
        if step_time(shares) > (1 - gain_needed) * step_time(self._equal):
            shares = self._equal
        elif not (is_faster or recovers):
            return False
        if shares == self.shares:
            return False
        self._former_shares[:], self._former_times[:] = self._shares, times
        self._shares[:], self._steps[:], self._fixed[:] = shares, 0, fixed
        return True

    def _estimate_fixed_part(self, times: Floats) -> float:
        """Return f from the rank whose share has just changed most, else the last f."""
        if self._steps.item() > WINDOW_STEPS[1] or not self._former_shares.all():
            return self._fixed.item()
        rank = np.abs(np.log(self._shares / self._former_shares)).argmax()
        added = self._shares[rank] - self._former_shares[rank]
        cost = (times[rank] - self._former_times[rank]) / added
        if cost <= 0 or abs(added) < MIN_GAIN * self._shares[rank]:
            return self._fixed.item()
        fixed = times[rank] / cost - self._shares[rank]
        # An estimate outside this range means that the rank's speed has changed too.
        plausible = 0 <= fixed <= MAX_FIXED_BATCHES * self._total / len(times)
        return float(fixed) if plausible else self._fixed.item()


def _uneven_times(log_times: Floats) -> Floats | None:
    """Return the ranks' typical times if any differs significantly, else None.

    `log_times` has the shape (steps, ranks), newest step first. Ranks that do not
    differ significantly get the same time, so that noise does not enter their shares.
    """
    if len(log_times) < WINDOW_STEPS[0]:
        return None
    ordered, ranks = np.sort(log_times, axis=1), log_times.shape[1]
    median = (ordered[:, (ranks - 1) // 2] + ordered[:, ranks // 2]) / 2
    excess = log_times - median[:, None]
    latest = excess[: WINDOW_STEPS[0]]
    lasting = np.maximum(latest.min(axis=0), 0) + np.minimum(latest.max(axis=0), 0)
    if np.abs(lasting).max() <= TOLERANCE:
        return None
    # Differences between successive steps measure the noise, but not a lasting change.
    noise = math.sqrt(np.mean(np.diff(excess, axis=0) ** 2) / 2)
    for steps in (steps for steps in WINDOW_STEPS if steps <= len(excess)):
        typical = np.median(excess[:steps], axis=0)
        margin = TOLERANCE + STANDARD_ERRORS * noise / math.sqrt(steps)
        persists = lasting * np.sign(typical) > PERSISTENCE * np.abs(typical)
        uneven = persists & (np.abs(typical) > margin)
        if uneven.any():
            return np.exp(np.median(median[:steps]) + np.where(uneven, typical, 0.0))
    return None

"""Straggler schedules, as a pure function of (seed, rank, step, time).

All algorithms in a repeat see the same slowdowns, so comparisons are paired.
"""

from collections.abc import Callable, Sequence

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import rng
from dsgd_bench.plugins import loader
from dsgd_bench.slowdowns.kinds import HeavyTailed, NoSlowdown, Transient, kind_of
from dsgd_bench.spec.trial import SlowdownSpec


def slow_ranks(spec: SlowdownSpec, workers: int) -> tuple[int, ...]:
    """Return the stragglers among the first `workers` ranks; all if none is named."""
    kind = kind_of(spec)
    if not kind.slows:
        return ()
    named = set(kind.named)
    return tuple(r for r in range(workers) if r in named or not named)


class Slowdown:
    """The slowdown schedule of one rank.

    Parameters
    ----------
    spec : SlowdownSpec
        The kind and its parameters. If it names no ranks, it applies to all ranks.
    seed, rank : int
        Select the random number stream.
    """

    def __init__(self, spec: SlowdownSpec, *, seed: int, rank: int) -> None:
        is_straggler = not spec.ranks or rank in spec.ranks
        self._kind = kind_of(spec) if is_straggler else NoSlowdown(spec)
        self._draws, self._rank = rng.StepDraws(seed, "slowdown", rank), rank

    def factor(self, step: int, seconds: float | None = None) -> float:
        """Return the slowdown factor, at least 1, for the gradient of `step`.

        Parameters
        ----------
        step : int
            Index of the gradient.
        seconds : float, optional
            Start time of the gradient. Without it, a recorded slowdown returns its
            largest factor.
        """
        u = self._draws[step] if self._kind.random else 0.0
        if seconds is None:
            return self._kind.factor(u)
        return self._kind.at(u, self._rank, seconds)

    def mean_factor(self, step: int, start: float, work: float) -> float:
        """Return the factor of a gradient that needs `work` seconds from `start` on.

        It differs from `factor` if the slowdown changes during the gradient.
        """
        if work <= 0.0:
            return self.factor(step, start)
        u = self._draws[step] if self._kind.random else 0.0
        return self._kind.mean_factor(u, self._rank, start, work)

    def factor_before_last(self, step: int, start: float, work: float) -> float:
        """Return the part of `mean_factor` that passes before the last micro-batch."""
        del step, start, work
        return 0.0

    def longest_seconds(self, works: Sequence[float]) -> float:
        """Return the longest duration of gradients with these unslowed times."""
        if self._kind.random:
            return max(work * self.factor(step) for step, work in enumerate(works))
        return self._kind.longest_seconds(self._rank, max(works))


class AccumulatedSlowdown(Slowdown):
    """A `Slowdown` of steps whose micro-batches each draw their own factor.

    `shares` returns the fractions of a step's unslowed time that they take.
    """

    def __init__(
        self,
        spec: SlowdownSpec,
        shares: Callable[[int], NDArray[np.float64]],
        *,
        seed: int,
        rank: int,
    ) -> None:
        super().__init__(spec, seed=seed, rank=rank)
        self._shares, self._is_plugin = shares, loader.is_pinned(spec.kind)

    def factor(self, step: int, seconds: float | None = None) -> float:
        """Return the mean factor of the micro-batches, if all began at `seconds`."""
        if not self._kind.random:
            return super().factor(step, seconds)
        return self.mean_factor(step, seconds or 0.0, 0.0)

    def mean_factor(self, step: int, start: float, work: float) -> float:
        shares, factors = self._split(step, start, work)
        return 1.0 + float(shares @ (factors - 1.0))  # exactly 1 if none is slowed

    def factor_before_last(self, step: int, start: float, work: float) -> float:
        shares, factors = self._split(step, start, work)
        return float(shares[:-1] @ factors[:-1])

    def _split(
        self, step: int, start: float, work: float
    ) -> tuple[NDArray[np.float64], NDArray[np.float64]]:
        """Return the shares and the factors of consecutive parts of a step."""
        kind, shares = self._kind, self._shares(step)
        if not (kind.random or self._is_plugin):  # these kinds integrate over time
            shares = np.array([1.0 - shares[-1], shares[-1]])
        count = shares.size
        draws = self._draws.take(count * step, count) if kind.random else 0 * shares
        if isinstance(kind, Transient | HeavyTailed) and not self._is_plugin:
            return shares, kind.factors(draws)
        factors = []
        for u, seconds in zip(draws.tolist(), (work * shares).tolist(), strict=True):
            if seconds > 0.0:
                factors.append(kind.mean_factor(u, self._rank, start, seconds))
            else:
                factors.append(kind.at(u, self._rank, start))
            start += seconds * factors[-1]
        return shares, np.array(factors)

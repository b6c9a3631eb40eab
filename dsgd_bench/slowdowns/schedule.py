"""Straggler schedules, as a pure function of (seed, rank, step, time).

All algorithms in a repeat see the same slowdowns, so comparisons are paired.
"""

from collections.abc import Sequence

from dsgd_bench.arrays import rng
from dsgd_bench.slowdowns.kinds import NoSlowdown, kind_of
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

    def longest_seconds(self, works: Sequence[float]) -> float:
        """Return the longest duration of gradients with these unslowed times."""
        if self._kind.random:
            return max(work * self.factor(step) for step, work in enumerate(works))
        return self._kind.longest_seconds(self._rank, max(works))

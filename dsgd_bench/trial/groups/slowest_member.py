"""Gradient time of a worker of several ranks, which waits for its slowest rank.

Each rank draws its own times and slowdowns, exactly as it does without groups. Grouped
and flat trials of one repeat therefore run under the same conditions.
"""

from collections.abc import Iterator

from dsgd_bench.slowdowns import Slowdown
from dsgd_bench.slowdowns.facts import slowdown_facts
from dsgd_bench.spec.trial import Trial
from dsgd_bench.trial import gradient_time


class SlowestMember:
    """The `GradientTimes` and the slowdown schedule of one worker's group."""

    def __init__(self, trial: Trial, worker: int) -> None:
        size, seed = trial.ranks_per_worker, trial.seed
        ranks = range(worker * size, (worker + 1) * size)
        times = {
            r: gradient_time.for_rank(trial.compute, seed=seed, rank=r) for r in ranks
        }
        self._times = list(times.values())
        if isinstance(self._times[0], gradient_time.ConstantTimes):
            self._times = [max(self._times, key=lambda times: times.seconds(0))]
        self._unslowed_before_last = 1 - 1 / trial.compute.accumulation
        facts = slowdown_facts(trial)
        self._stragglers = [
            (times[rank], gradient_time.create_slowdown(trial, times[rank], rank))
            for rank in ranks
            if facts.slows and (rank in facts.named or not facts.named)
        ]

    def seconds(self, step: int) -> float:
        """Return the longest gradient time of `step` in seconds, without slowdowns."""
        return max(times.seconds(step) for times in self._times)

    def factor(self, step: int, seconds: float | None = None) -> float:
        """Return the factor by which slowdowns prolong the group's gradient.

        See `Slowdown.factor` for the parameters.
        """
        factors = (
            slowdown.factor(step, seconds) * part
            for slowdown, part in self._parts(step)
        )
        return max([1.0, *factors])

    def mean_factor(self, step: int, start: float, work: float) -> float:
        """Return the group's `Slowdown.mean_factor`."""
        factors = (
            slowdown.mean_factor(step, start, work * part) * part
            for slowdown, part in self._parts(step)
        )
        return max([1.0, *factors])

    def factor_before_last(self, step: int, start: float, work: float) -> float:
        """Return the group's `Slowdown.factor_before_last`."""
        factors = (
            slowdown.factor_before_last(step, start, work * part) * part
            for slowdown, part in self._parts(step)
        )
        return max([self._unslowed_before_last, *factors])

    def _parts(self, step: int) -> Iterator[tuple[Slowdown, float]]:
        """Yield each straggler with its unslowed time, as a fraction of the longest."""
        longest = self.seconds(step) if self._stragglers else 0.0
        for times, slowdown in self._stragglers:
            yield slowdown, times.seconds(step) / longest if longest else 1.0

"""The lead of the fastest algorithm under one condition, and its significance.

The fastest of k algorithms is chosen from the same runs that test it. It is therefore a
significant winner only if it is faster than every other one at the one-sided level
5 % / k. A wrong winner would have to pass this test against the algorithm that is
really fastest, and the probability that any of the k does so is at most 5 %.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import ceil, inf
from statistics import median

from dsgd_bench.analysis.aggregation import (
    censored_time_to_target,
    pair_by_repeat,
    seconds_per_epoch,
)
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.analysis.stats.alpha_spending import ALPHA, unanimous_pairs
from dsgd_bench.analysis.stats.medians import Estimate
from dsgd_bench.analysis.stats.paired import Significance
from dsgd_bench.analysis.winners import median_seconds, run_seconds


@dataclass(frozen=True)
class Lead:
    """The lead of the fastest algorithm over another one.

    Attributes
    ----------
    over : ConfigSummary
        The other algorithm.
    ratio : Estimate or None
        Paired ratio of the fastest algorithm's time to the other's, below 1 for a lead.
        It is 0 where the other missed the target too often. None without common seeds.
    significant : bool
        Whether the lead is statistically significant.
    below_resolution : bool
        Whether the lead is smaller than the resolution of the times.
    speedups : tuple of float
        The speedup in each pair of runs; 0 or infinite where one missed the target.
    """

    over: ConfigSummary
    ratio: Estimate | None
    significant: bool
    below_resolution: bool = False
    speedups: tuple[float, ...] = ()

    @property
    def speedup(self) -> float | None:
        """The inverse of `ratio`; None if misses or the seeds leave it unknown."""
        is_known = self.ratio and 0.0 < self.ratio.value < inf
        return 1.0 / self.ratio.value if self.ratio and is_known else None

    @property
    def interval(self) -> tuple[float, float] | None:
        """The confidence interval of `speedup`, if there are enough runs for one."""
        ratio = self.ratio
        if ratio and ratio.confidence and 0.0 < ratio.low <= ratio.high < inf:
            return 1.0 / ratio.high, 1.0 / ratio.low
        return None


def paired_speedup(winner: ConfigSummary, other: ConfigSummary) -> float:
    """Return the speedup in runs with the same seed, or else that of the medians."""
    speedup = measure_lead(winner, other, candidates=2).speedup
    return speedup or median_seconds(other) / median_seconds(winner)


def count_required_runs(summaries: Sequence[ConfigSummary]) -> int:
    """Return the fewest runs with which a lead in one condition can be significant."""
    # `measure_lead` is one-sided, and the tests against the reference two-sided.
    comparisons = ceil(sum(summary.can_win for summary in summaries) / 2)
    tested = sum(bool(x.reference) and not x.is_reference for x in summaries)
    return unanimous_pairs(max(comparisons, tested, 1))


def split_speedup(winner: ConfigSummary, lead: Lead) -> tuple[float, float] | None:
    """Return the winner's relative throughput and samples; their ratio is the speedup.

    Throughput counts up to the target, and so includes any final all-reduce.
    """
    pairs = pair_by_repeat(winner.group.runs, lead.over.group.runs, _throughput)
    if not (pairs and lead.speedup):
        return None
    throughput = median(own / other for own, other in pairs)
    return throughput, throughput / lead.speedup


def _throughput(run: RunMetrics) -> float | None:
    epochs, seconds = run.target.epochs, run.target.seconds
    return epochs / seconds if epochs and seconds else None


def measure_lead(best: ConfigSummary, other: ConfigSummary, candidates: int) -> Lead:
    """Test the lead of `best`, which was selected from `candidates` algorithms."""
    has_target = best.group.first.trial.target
    time = censored_time_to_target if has_target else seconds_per_epoch
    comparison = best.group.compare_times(other.group, time)
    if comparison is None:
        return Lead(other, None, significant=False)
    one_sided_p = comparison.sequential_p / 2.0
    is_faster = comparison.ratio.value < 1.0 and one_sided_p * candidates <= ALPHA
    significant = is_faster and not _inconclusive_in_table(best, other)
    pairs = pair_by_repeat(best.group.runs, other.group.runs, run_seconds)
    speedups = tuple(slow / fast for fast, slow in pairs if 0.0 < min(fast, slow) < inf)
    return Lead(
        other, comparison.ratio, significant, comparison.below_resolution, speedups
    )


def _inconclusive_in_table(first: ConfigSummary, second: ConfigSummary) -> bool:
    """Return whether the table shows the difference of the two as inconclusive."""
    return any(
        summary.reference is reference.group
        and summary.significance is Significance.INCONCLUSIVE
        for summary, reference in ((first, second), (second, first))
    )

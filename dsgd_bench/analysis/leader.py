"""The fastest algorithm under one condition, and the significance of its lead.

The fastest of k algorithms is chosen from the same runs that test it. It is therefore a
significant winner only if it is faster than every other one at the one-sided level
5 % / k. A wrong winner would have to pass this test against the algorithm that is
really fastest, and the probability that any of the k does so is at most 5 %.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf

from dsgd_bench.analysis.comparison import Line
from dsgd_bench.analysis.stats.alpha_spending import ALPHA
from dsgd_bench.analysis.stats.medians import Estimate
from dsgd_bench.analysis.stats.paired import Paired, Told
from dsgd_bench.analysis.summary import seconds_per_epoch, seconds_until_target
from dsgd_bench.analysis.winners import ranked, seconds


@dataclass(frozen=True)
class Lead:
    """The lead of the fastest algorithm over another one.

    Attributes
    ----------
    over : Line
        The other algorithm.
    ratio : Estimate or None
        Paired ratio of the fastest algorithm's time to the other's, below 1 for a lead.
        It is 0 where the other missed the target too often. None without common seeds.
    significant : bool
        Whether the lead is statistically significant.
    below_resolution : bool
        Whether the lead is smaller than the resolution of the times.
    """

    over: Line
    ratio: Estimate | None
    significant: bool
    below_resolution: bool = False


@dataclass(frozen=True)
class Leader:
    """The fastest algorithm under one condition.

    Attributes
    ----------
    best : Line
        The line with the smallest median time; never the control.
    runner_up : Lead or None
        The lead over the second line, None if there is none. It is significant only if
        `tied` is empty, that is, if `best` is a significant winner.
    reference : Lead or None
        The lead over AllReduce-SGD; None if it is absent or is `best` itself.
    tied : tuple of Line
        The lines that `best` is not shown to beat, fastest first; never the control.
    """

    best: Line
    runner_up: Lead | None
    reference: Lead | None
    tied: tuple[Line, ...]


def find_leader(lines: Sequence[Line]) -> Leader | None:
    """Return the fastest of the lines of one condition (one case and slowdown).

    None if no algorithm other than the control has a finite median time.
    """
    order = ranked([line for line in lines if not line.is_control])
    if not order or seconds(order[0]) == inf:
        return None
    best, *others = order
    leads = [_lead(best, other, len(order)) for other in others]
    tied = tuple(lead.over for lead in leads if not lead.significant)
    runner_up = reference = None
    if leads:
        first = leads[0]
        runner_up = Lead(first.over, first.ratio, not tied, first.below_resolution)
    for lead in leads:
        if lead.over.group is best.reference:
            # The table's test is corrected for all comparisons with the reference.
            told = lead.significant if best.told is None else best.told is Told.FASTER
            reference = Lead(lead.over, lead.ratio, told, lead.below_resolution)
    return Leader(best, runner_up, reference, tied)


def _lead(best: Line, other: Line, candidates: int) -> Lead:
    """Test the lead of `best`, which was selected from `candidates` algorithms."""
    has_target = best.group.first.trial.target
    time = seconds_until_target if has_target else seconds_per_epoch
    comparison = best.group.against(other.group, time)
    if comparison is None:
        return Lead(other, None, significant=False)
    significant = _is_faster(comparison, candidates) and not _open_in_table(best, other)
    return Lead(other, comparison.ratio, significant, comparison.below_resolution)


def _is_faster(comparison: Paired, candidates: int) -> bool:
    one_sided = comparison.sequential_p / 2.0
    return comparison.ratio.value < 1.0 and one_sided * candidates <= ALPHA


def _open_in_table(one: Line, other: Line) -> bool:
    """Return whether the table shows the difference of two lines as inconclusive."""
    return any(
        line.reference is reference.group and line.told is Told.OPEN
        for line, reference in ((one, other), (other, one))
    )

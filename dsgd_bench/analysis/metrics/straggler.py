"""Slowdown caused by a straggler: measured, predicted, and from the AD-PSGD paper.

Slowdowns are *ratios* of the time per epoch to the same algorithm's time per epoch
without a straggler, which makes machines of different speeds comparable. The paper's
times could not be checked against its text.
"""

from dsgd_bench.analysis.aggregation import RunGroup, seconds_per_epoch
from dsgd_bench.analysis.metrics.run_record import per_epoch
from dsgd_bench.analysis.stats.medians import Estimate

PAPER_RANKS, PAPER_STRAGGLERS = 16, 1


def paper_slowdown(group: RunGroup) -> float | None:
    """Return the paper's ratio if the group matches its setup; otherwise None."""
    trial = group.first.trial
    if trial.workers != PAPER_RANKS or trial.slow_ranks > PAPER_STRAGGLERS:
        return None
    table = trial.facts.paper_times if trial.facts else None
    factor = trial.slow_factor
    if table is None or factor is None or factor not in table.seconds:
        return None
    return table.seconds[factor] / table.seconds[1.0]


def predicted_slowdown(
    workers: int, slow: int, factor: float, *, synchronous: bool
) -> float:
    """Return the predicted time per epoch relative to a run without slowdown.

    Of n workers, m are s times slower. In an asynchronous algorithm the workers'
    throughputs add up, which gives ``1 / ((n - m)/n + m/(n s))``. In a synchronous one
    every step waits for the slowest worker, which gives ``s``. Both formulas ignore
    communication.

    Parameters
    ----------
    workers, slow : int
        n and m.
    factor : float
        s, at least 1.
    synchronous : bool
        Whether a step waits for all workers, immediately or eventually.
    """
    if synchronous:
        return factor if slow else 1.0
    return 1.0 / ((workers - slow) / workers + slow / (workers * factor))


def measured_slowdown(group: RunGroup, baseline: RunGroup) -> Estimate | None:
    """Return the paired ratio of time per epoch to the baseline's; None if no data."""
    if group is baseline:
        count = len(group.values(per_epoch))
        return Estimate(1.0, 1.0, 1.0, count, None) if count else None
    comparison = group.compare_times(baseline, seconds_per_epoch)
    return comparison.ratio if comparison else None

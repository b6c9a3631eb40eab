"""The time in which a worker's broadcast reaches all others, as under DASGD."""

from typing import TYPE_CHECKING

import numpy as np

if TYPE_CHECKING:
    from dsgd_bench.trace.reader import Trace

MIN_BACKLOG = 1.5
"""Mean undelivered gradients, after a step, above which the broadcasts never pause."""


def measure_broadcast(trace: "Trace") -> float:
    """Return the seconds of a broadcast, as the median over the workers.

    The trace shows them only if they outlast a step, and otherwise this is 0. If none
    has arrived, the result is a lower bound.
    """
    trial = trace.trial
    if not trial.protocol or trial.algorithm.settings.get("every") != 1:
        return 0.0
    periods = []
    for delivered, durations in zip(trace["delivered"], trace["duration"], strict=True):
        is_known = np.isfinite(delivered) & (durations > 0)
        counts, ends = delivered[is_known], np.cumsum(durations[is_known])
        if counts.size < 2:
            continue
        backlog = np.arange(1, counts.size + 1) - counts
        arrivals = np.flatnonzero(np.diff(counts) > 0)
        if backlog.mean() <= MIN_BACKLOG:
            periods.append(0.0)
        elif arrivals.size:  # the first one left at the end of the first step
            last_arrival = (ends[arrivals[-1]] + ends[arrivals[-1] + 1]) / 2
            periods.append((last_arrival - ends[0]) / arrivals.size)
        else:
            periods.append(ends[-1] - ends[0])
    return float(np.median(periods)) if periods else 0.0

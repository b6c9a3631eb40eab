"""Detection of a straggler's outdated copy of a replica that other workers update.

Under AD-PSGD and DASGD, the other workers write to a straggler's replica while it
computes. The model that it yielded before its gradient is then no longer its replica,
and would pull the average model back to that time. The replica itself cannot be copied
without disturbing the run. It follows the other replicas, so the average of their
copies takes its place.

``make test-all`` checks that the resulting loss is within 3 % of the true average's.
"""

import numpy as np
from numpy.typing import ArrayLike, NDArray

from dsgd_bench.algorithms.facts import Facts

MAX_LAG_STEPS = 5
"""Steps of the fastest worker by which a copy may lag and still be current."""

MAX_LAG_FRACTION = 0.1
"""Fraction of the elapsed time by which it may lag, since snapshots can be sparse."""


def shares_replicas(facts: Facts) -> bool:
    """Return whether other workers change a worker's replica while it computes."""
    return facts.one_sided or {"asynchronous", "eventually-identical"} <= facts.traits


def current_copies(times: ArrayLike, steps: ArrayLike) -> NDArray[np.bool_]:
    """Return which workers' copies are current, given their times and step counts."""
    seconds, counts = np.asarray(times, float), np.asarray(steps)
    fastest = counts.argmax()
    fraction = max(MAX_LAG_FRACTION, MAX_LAG_STEPS / max(counts[fastest], 1))
    is_recent = seconds >= (1.0 - fraction) * seconds[fastest]
    current: NDArray[np.bool_] = is_recent | (counts == counts[fastest])
    return current

"""The logarithmic time grid on which the models of every trial are evaluated.

Grid times are 2^(k/64) seconds for all integers k, about 1.1 % apart. The grid does not
depend on the algorithm, the budget or the machine, so ranks agree on it without
communicating, and its relative resolution is the same for fast and slow algorithms.
"""

import math

TIMES_PER_OCTAVE = 64
"""Number of grid times per doubling of time."""


def time_at(index: int) -> float:
    """Return a grid time in seconds."""
    return math.pow(2.0, index / TIMES_PER_OCTAVE)


def index_after(seconds: float) -> int:
    """Return the index of the first grid time at or after a positive time."""
    index = round(math.log2(seconds) * TIMES_PER_OCTAVE)
    return index + (time_at(index) < seconds)


def time_after(seconds: float) -> float:
    """Return the first grid time at or after `seconds`; 0 counts as a grid time."""
    return time_at(index_after(seconds)) if seconds > 0.0 else 0.0

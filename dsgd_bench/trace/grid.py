"""The logarithmic time grid on which the models of every trial are evaluated.

Grid times are 2^(k/64) seconds for all integers k, about 1.1 % apart. The grid does not
depend on the algorithm, the budget or the machine, so ranks agree on it without
communicating, and its relative resolution is the same for fast and slow algorithms.

Which steps fall on the grid depends on the timing, and one step can decide whether a
curve stays at the target. The running average of a synchronous algorithm is therefore
read only at grid steps, so that equal trainings are judged by the same models.
"""

import math

TIMES_PER_OCTAVE = 64
"""Number of grid times per doubling of time."""

STEPS_PER_OCTAVE = 24
"""Number of grid steps per doubling; few enough for a grid time between any two."""


def time_at(index: int) -> float:
    """Return a grid time in seconds."""
    return math.pow(2.0, index / TIMES_PER_OCTAVE)


def index_after(seconds: float) -> int:
    """Return the index of the first grid time at or after a positive time."""
    index = round(math.log2(seconds) * TIMES_PER_OCTAVE)
    return index + (time_at(index) < seconds)


def is_grid_step(step: int) -> bool:
    """Return whether a step is 0 or the first at or after some 2^(k/24)."""
    if step < 2:
        return True
    index = math.floor(math.log2(step) * STEPS_PER_OCTAVE)
    return index > math.log2(step - 1) * STEPS_PER_OCTAVE


def count_grid_steps(last: int) -> int:
    """Return the number of grid steps from 0 to a positive step, inclusive."""
    indices = range(math.floor(math.log2(last) * STEPS_PER_OCTAVE) + 1)
    return 1 + len({math.ceil(2 ** (index / STEPS_PER_OCTAVE)) for index in indices})


def time_after(seconds: float) -> float:
    """Return the first grid time at or after `seconds`; 0 counts as a grid time."""
    return time_at(index_after(seconds)) if seconds > 0.0 else 0.0

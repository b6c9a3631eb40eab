"""Limit and scale of a time axis, chosen so that all times to target are readable."""

import math
from collections.abc import Sequence
from typing import NamedTuple

HEADROOM = 1.6
"""Length of a shortened axis, as a multiple of the latest time to target.

It exceeds `verdict.MAX_CONTROL_RATIO`, so a control that causes a warning is visible.
"""

LOG_RANGE = 6.0
"""Times to target that span more than this factor are shown on a log scale."""

MARGIN = 0.03
"""Fraction of the data range that is left free on the right."""


class TimeAxis(NamedTuple):
    """The visible range of times, which starts at 0.

    Attributes
    ----------
    right : float
        Upper limit in seconds.
    end : float
        Time of the last data point, which may exceed `right`.
    linear_until : float or None
        Time from which the scale is logarithmic; None for a linear axis.
    """

    right: float
    end: float
    linear_until: float | None = None

    @property
    def is_shortened(self) -> bool:
        """Whether the runs continue beyond the axis."""
        return self.right < self.end

    @property
    def ticks(self) -> list[float]:
        """Zero and round times for a logarithmic axis; empty for a linear one."""
        if self.linear_until is None:
            return []
        decades = math.ceil(math.log10(self.right) - math.log10(self.linear_until))
        multiples = (1, 2, 5) if decades <= 2 else (1,)
        times = (
            self.linear_until * 10.0**power * multiple
            for power in range(0, decades + 1, 1 + decades // 6)
            for multiple in multiples
        )
        return [0.0, *(time for time in times if time <= self.right)]


def fit_axis(crossings: Sequence[float], end: float) -> TimeAxis:
    """Return an axis that ends soon after the latest crossing.

    Parameters
    ----------
    crossings : sequence of float
        Times that must be visible. Without a positive one, the whole run is shown.
    end : float
        Time of the last data point.
    """
    times = [time for time in crossings if 0.0 < time < math.inf]
    end = max([end, *times])
    right = (1.0 + MARGIN) * end or 1.0
    if not times:
        return TimeAxis(right, end)
    if HEADROOM * max(times) < end:
        right = HEADROOM * max(times)
    if max(times) <= LOG_RANGE * min(times):
        return TimeAxis(right, end)
    decade = 10.0 ** math.floor(math.log10(min(times)))
    return TimeAxis(HEADROOM * max(times), end, decade)

"""Recorded speeds of ranks and rates of ports that end before a trial does."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from dsgd_bench.fabric.virtual.changes import Rates
from dsgd_bench.slowdowns.recorded import Recorded
from dsgd_bench.spec.trial import SlowdownSpec


@dataclass(frozen=True, order=True)
class Recording:
    """Lines of a file, each of which holds until the next one.

    Attributes
    ----------
    key : str
        The setting that has them.
    last : float
        Seconds at which the last line begins; 0 where nothing changes after the start.
    afterwards : str
        What holds from then on, in words.
    """

    key: str
    last: float
    afterwards: str


def ending_before(seconds: float, factors: Mapping[str, Any]) -> list[Recording]:
    """Return the recordings of a trial whose last line begins before `seconds`.

    `factors` are its settings, as `labels.factors` returns them. Lines that all begin
    at 0 are steady values, and have no end.
    """
    speeds, rates = "slowdown.speeds", "network.rates"
    ranks = Recorded(SlowdownSpec("recorded", speeds=factors.get(speeds) or ()))
    ports = Rates(factors.get(rates) or ())
    recordings = (
        Recording(speeds, ranks.last, "every rank keeps its last factor"),
        Recording(rates, ports.last, "every port keeps its last rate"),
    )
    return [each for each in recordings if 0 < each.last < seconds]

"""Recorded speeds of ranks and rates of ports that do not cover a trial."""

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
    first : float
        Seconds at which the first line with an effect begins.
    """

    key: str
    last: float
    afterwards: str
    first: float = 0.0


def ending_before(seconds: float, factors: Mapping[str, Any]) -> list[Recording]:
    """Return the recordings of a trial whose last line begins before `seconds`.

    `factors` are its settings, as `labels.factors` returns them. Lines that all begin
    at 0 are steady values, and have no end.
    """
    return [each for each in _recordings(factors) if 0 < each.last < seconds]


def starting_after(seconds: float, factors: Mapping[str, Any]) -> list[Recording]:
    """Return the recordings of a trial that have no effect in its first `seconds`.

    Their times are probably times of day, or in another unit.
    """
    return [each for each in _recordings(factors) if 0 < seconds < each.first]


def _recordings(factors: Mapping[str, Any]) -> list[Recording]:
    speeds, rates = "slowdown.speeds", "network.rates"
    ranks = Recorded(SlowdownSpec("recorded", speeds=factors.get(speeds) or ()))
    ports = Rates(factors.get(rates) or ())
    return [
        Recording(speeds, ranks.last, "every rank keeps its last factor", ranks.first),
        Recording(rates, ports.last, "every port keeps its last rate", ports.first),
    ]

"""Detection of recorded rank speeds and NIC bandwidths that do not span a trial."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from dsgd_bench.fabric.virtual.varying_bandwidth import RecordedBandwidths
from dsgd_bench.slowdowns.recorded import RecordedSlowdown
from dsgd_bench.spec.trial import SlowdownSpec


@dataclass(frozen=True, order=True)
class RecordedSeries:
    """Time range of a recorded series in which each entry applies until the next one.

    Attributes
    ----------
    key : str
        Name of the setting that holds the series.
    last : float
        Start of the last entry, in seconds; 0 if nothing changes after the start.
    afterwards : str
        Description of the behavior after the last entry.
    first : float
        Start of the first entry that has an effect, in seconds.
    """

    key: str
    last: float
    afterwards: str
    first: float = 0.0


def ending_before(seconds: float, settings: Mapping[str, Any]) -> list[RecordedSeries]:
    """Return the recordings of a trial whose last entry starts before `seconds`.

    `settings` holds the trial's settings, as returned by `labels.config_settings`. A
    recording whose entries all start at 0 describes constant values and is never
    returned.
    """
    return [
        series for series in _recorded_series(settings) if 0 < series.last < seconds
    ]


def starting_after(seconds: float, settings: Mapping[str, Any]) -> list[RecordedSeries]:
    """Return the recordings of a trial that have no effect in its first `seconds`.

    Their timestamps are probably wall-clock times, or are not in seconds.
    """
    return [
        series for series in _recorded_series(settings) if 0 < seconds < series.first
    ]


def _recorded_series(settings: Mapping[str, Any]) -> list[RecordedSeries]:
    speeds, rates = "slowdown.speeds", "network.rates"
    ranks = RecordedSlowdown(
        SlowdownSpec("recorded", speeds=settings.get(speeds) or ())
    )
    nics = RecordedBandwidths(settings.get(rates) or ())
    return [
        RecordedSeries(
            speeds, ranks.last, "every rank keeps its last slowdown factor", ranks.first
        ),
        RecordedSeries(
            rates, nics.last, "every NIC keeps its last bandwidth", nics.first
        ),
    ]

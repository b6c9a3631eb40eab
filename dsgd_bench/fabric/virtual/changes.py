"""Time-varying bandwidth of simulated NICs: background traffic and recorded traces."""

from bisect import bisect_right
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from math import inf

from dsgd_bench.arrays import rng
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.virtual.flows import Changing
from dsgd_bench.fabric.virtual.ports import BITS
from dsgd_bench.spec.network import BackgroundSpec, NetworkSpec
from dsgd_bench.spec.ranges import FASTEST, SLOWEST
from dsgd_bench.spec.table_layouts import LATEST_SECONDS, NODE, RATE, SECONDS

LATEST = LATEST_SECONDS
"""Largest accepted time in seconds; Unix timestamps exceed it."""


class Crowd:
    """Random background traffic, as a pure function of (seed, port, period)."""

    def __init__(self, spec: BackgroundSpec, seed: int) -> None:
        self._spec, self._seed = spec, seed
        self._draws: dict[int, rng.Draws] = {}

    def spell(self, port: int, time: float) -> tuple[float, float]:
        """Return the available bandwidth fraction at `time`, and when it expires."""
        length = self._spec.period
        period = int(time // length)
        if (period + 1) * length <= time:  # rounding error at a period boundary
            period += 1
        return self._left(port, period), (period + 1) * length

    def _left(self, port: int, period: int) -> float:
        if port not in self._draws:
            self._draws[port] = rng.Draws(self._seed, "background", port)
        crowded = self._draws[port][period] < self._spec.probability
        return 1.0 - self._spec.share if crowded else 1.0


class Rates:
    """Recorded NIC bandwidths, piecewise constant in time.

    A node has its full bandwidth before its first entry, and its last entry applies
    until the end of the run.

    Parameters
    ----------
    lines : sequence of str
        Entries of the form "seconds,node,rate".

    Raises
    ------
    ConfigError
        If a line is malformed.
    """

    def __init__(self, lines: Sequence[str]) -> None:
        self._moments: dict[int, list[float]] = {}
        self._rates: dict[int, list[float]] = {}
        for seconds, node, rate in sorted(map(_read, lines)):
            self._moments.setdefault(node, []).append(seconds)
            self._rates.setdefault(node, [inf]).append(rate)

    @property
    def first(self) -> float:
        """The time of the earliest entry, or 0 if there is none."""
        return min((each[0] for each in self._moments.values()), default=0.0)

    @property
    def last(self) -> float:
        """The time of the latest entry, or 0 if there is none."""
        return max((each[-1] for each in self._moments.values()), default=0.0)

    def of(self, node: int, most: float) -> Changing | None:
        """Return the available fraction of `most` bit/s over time; None if constant."""
        return partial(self._spell, node, most) if node in self._moments else None

    def _spell(self, node: int, most: float, time: float) -> tuple[float, float]:
        moments = self._moments[node]
        k = bisect_right(moments, time)
        until = moments[k] if k < len(moments) else inf
        return min(1.0, self._rates[node][k] / most), until


def changes(
    network: NetworkSpec, seed: int, per_byte: Sequence[float]
) -> list[Changing | None]:
    """Return each port's available bandwidth fraction over time; None if constant.

    Parameters
    ----------
    network : NetworkSpec
        Provides the background traffic and the recorded bandwidths.
    seed : int
        Seed of the background traffic.
    per_byte : sequence of float
        Serialization time of each port, in seconds per byte.
    """
    crowd = Crowd(network.background, seed) if network.background.probability else None
    rates = Rates(network.rates)
    found = []
    for port, seconds in enumerate(per_byte):
        crowded = partial(crowd.spell, port) if crowd else None
        recorded = rates.of(port // network.rails, BITS / seconds) if seconds else None
        both = partial(_together, crowded, recorded) if crowded and recorded else None
        found.append(both or crowded or recorded)
    return found


def _together(one: Changing, other: Changing, time: float) -> tuple[float, float]:
    """Return the product of two bandwidth fractions and the earlier expiry time."""
    (left, until), (more, end) = one(time), other(time)
    return left * more, min(until, end)


def _read(line: str) -> tuple[float, int, float]:
    """Parse a line of the form "seconds,node,rate".

    Raises
    ------
    ConfigError
        If the line is malformed.
    """
    with suppress(ValueError):
        seconds, node, rate = line.split(",")
        return SECONDS.number(seconds), int(NODE.number(node)), RATE.number(rate)
    raise ConfigError(
        f'network.rates has the invalid entry "{line[:40]}": expected seconds since '
        f"the start, a node and a bandwidth from {SLOWEST:g} to {FASTEST:g} bit/s, "
        'such as "60,3,1e9" (node 3 is limited to 1 Gbit/s after 60 s)'
    )

"""The record of the random rings that a benchmark measures once per job."""

from msgspec import Struct

PROBE_KEY = "ring_probe"
"""Key of the `RingProbe` in the provenance of a job's first trace of each size."""

Reception = tuple[int, float, float]
"""A rank's sender, the bit/s from it, and the seconds of a round trip to it."""


class RingProbe(Struct, frozen=True):
    """The rates and round trips in several rings of the same ranks.

    Attributes
    ----------
    rings : list of list of Reception
        Each rank's measurement in each ring. The first ring has the hosts in order.
    seconds : float
        Duration of the probe.
    failure : str
        Why there are no rings, as a verb phrase.
    """

    rings: list[list[Reception]] = []
    seconds: float = 0.0
    failure: str = ""

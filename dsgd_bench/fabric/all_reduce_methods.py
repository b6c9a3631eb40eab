"""The methods of an all-reduce between hosts, and the choice among their timings.

Libraries choose their algorithm by the size of the vector, so the methods are timed at
several sizes. The blocking and the overlapped all-reduce are the library's call or a
ring of messages. The 16-bit all-reduce always consists of messages.
"""

import math
from bisect import bisect
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property
from statistics import median_low
from typing import Any, Literal, NamedTuple

from msgspec import Struct

Method = Literal["library", "ring", "ring of long messages", "rotation", "at once"]

LIBRARY: Method = "library"
RING: Method = "ring"
LONG_RING: Method = "ring of long messages"
ROTATION: Method = "rotation"
AT_ONCE: Method = "at once"

Kind = Literal["blocking", "overlapped", "sixteen_bits"]

PROVENANCE_KEY, TIMINGS_KEY = "all_reduce", "all_reduce_timings"

TIMED = "timed"
"""The reason that is recorded for methods that were chosen by their timings."""

MIN_BYTES = 64 * 1024
"""Smallest vector that may take the ring; below it, the rounds' latency dominates."""

SIZE_STEP = 4
"""Ratio of consecutive timed sizes. A vector takes the methods of the nearest one."""

MAX_BYTES, LONG_SECONDS = 64 * 2**20, 0.08
"""No size is timed beyond this one, or beyond one whose all-reduce takes this long."""

BUCKETS = 4
"""The overlapped and the 16-bit all-reduce are timed in this many concurrent parts,
as they run in training. Many messages can overflow a queue where one does not."""

EXTRAPOLATION_MARGIN = 1.25
"""Speedup that an unpipelined method needs for vectors that took too long to time.
Only the pipelined ones are known to take a time that is proportional to the size."""

SUBGROUP_MARGIN = 1.5
"""That speedup for a subgroup, which cannot stop the clock to time its own methods.
A library that is good on all ranks can be several times slower on one rank fewer."""

MIN_REPETITIONS, MAX_REPETITIONS, SECONDS_PER_COMPARISON = 3, 15, 0.1
"""Close methods are repeated within these limits, while the time lasts."""

CLEAR_RATIO = 1.25
"""A method is not timed again if its best of two or more runs is this much slower."""


class Methods(NamedTuple):
    """The method of each kind of all-reduce."""

    blocking: Method = LIBRARY
    overlapped: Method = LIBRARY
    sixteen_bits: Method = AT_ONCE


ALL_LIBRARY, ALL_PIPELINED = Methods(), Methods(RING, RING, ROTATION)


class Timing(Struct, frozen=True):
    """The median seconds of each kind and method, for a float32 vector of `nbytes`."""

    nbytes: int
    seconds: dict[Kind, dict[Method, float]]

    @property
    def is_long(self) -> bool:
        """Whether the links are too slow to time the next size."""
        fastest = min(self.seconds["blocking"].values())
        return fastest > LONG_SECONDS and self.nbytes < MAX_BYTES

    def choose(self, margin: float = 1.0) -> Methods:
        """Return the fastest methods; an unpipelined one must win by the `margin`."""
        chosen = {}
        for kind, seconds in self.seconds.items():
            charged = {
                method: time * margin if method in ALL_LIBRARY else time
                for method, time in seconds.items()
            }
            chosen[kind] = min(charged, key=charged.__getitem__)
        return Methods(**chosen)

    def extrapolate(self, margin: float) -> Methods:
        """Act like `choose`, but long messages must win by the `margin` too."""
        blocking, chosen = self.seconds["blocking"], self.choose(margin)
        if margin * blocking.get(LONG_RING, math.inf) < blocking[RING]:
            return chosen
        return Methods(*(RING if method == LONG_RING else method for method in chosen))


@dataclass(frozen=True)
class MethodTable:
    """The methods for each size of a vector; by default, those of the library.

    Attributes
    ----------
    bounds : tuple of int
        Increasing sizes in bytes.
    methods : tuple of Methods
        The methods from each of these sizes on.
    why : str
        Short reason for the choice.
    timings : tuple of Timing
        The measurements behind it, if any.
    """

    bounds: tuple[int, ...] = ()
    methods: tuple[Methods, ...] = ()
    why: str = ""
    timings: tuple[Timing, ...] = ()

    @cached_property
    def seconds_per_byte(self) -> float:
        """The pace of the fastest blocking sum of the largest timed size, if any."""
        if not self.timings:
            return math.inf
        largest = self.timings[-1]
        return min(largest.seconds["blocking"].values()) / largest.nbytes

    def find(self, nbytes: int) -> Methods:
        """Return the methods for a vector of `nbytes`."""
        if not self.bounds or nbytes < self.bounds[0]:
            return ALL_LIBRARY
        alone = self.methods[bisect(self.bounds, nbytes) - 1]
        as_bucket = self.methods[bisect(self.bounds, BUCKETS * nbytes) - 1]
        return Methods(alone.blocking, as_bucket.overlapped, as_bucket.sixteen_bits)

    def describe(self, model_bytes: int) -> dict[str, Any]:
        """Return the provenance entry; there is none without a choice."""
        if not self.why:
            return {}
        return {PROVENANCE_KEY: self.find(model_bytes)._asdict() | {"why": self.why}}


def compare(
    methods: Sequence[Method], measure: Callable[[Method], float]
) -> dict[Method, float]:
    """Time the `methods` in turns, and return the typical seconds of each.

    A stall delays one run, and decides nothing: a method is dropped only by its best
    run, and the others are compared by their medians.
    """
    samples: dict[Method, list[float]] = {method: [] for method in methods}
    undecided = list(methods)
    for repetition in range(1, MAX_REPETITIONS + 1):
        for method in undecided:
            samples[method].append(measure(method))
        if repetition > 1:
            limit = CLEAR_RATIO * min(min(samples[method]) for method in undecided)
            undecided = [x for x in undecided if min(samples[x]) <= limit]
        is_over = sum(map(sum, samples.values())) > SECONDS_PER_COMPARISON
        if len(undecided) == 1 or (repetition >= MIN_REPETITIONS and is_over):
            break
    return {method: median_low(seconds) for method, seconds in samples.items()}


def find_lower_bound(timed_bytes: int) -> int:
    """Return the smallest vector that takes the methods of a timed size."""
    return max(timed_bytes // math.isqrt(SIZE_STEP), MIN_BYTES)


def create_fixed_table(methods: Methods, why: str) -> MethodTable:
    """Return a table with the same `methods` for all but small vectors."""
    return MethodTable((MIN_BYTES,), (methods,), why)


def create_timed_table(timings: Sequence[Timing], margin: float = 1.0) -> MethodTable:
    """Return the table of the fastest methods; see `Timing.choose` for `margin`."""
    if not timings:
        return MethodTable()
    bounds = [find_lower_bound(timing.nbytes) for timing in timings]
    methods = [timing.choose(margin) for timing in timings]
    if (largest := timings[-1]).is_long:
        bounds.append(find_lower_bound(SIZE_STEP * largest.nbytes))
        methods.append(largest.extrapolate(max(margin, EXTRAPOLATION_MARGIN)))
    return MethodTable(tuple(bounds), tuple(methods), TIMED, tuple(timings))

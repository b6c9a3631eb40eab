"""Counter-based random numbers, determined by (seed, purpose, rank, step).

Philox (J. Salmon et al., "Parallel random numbers: as easy as 1, 2, 3", SC 2011) is a
counter-based generator, so a draw does not depend on earlier draws. For example, all
algorithms get the same slowdown for rank 3 in step 812, however many numbers they drew
before. No generator state has to be saved for a restart.
"""

import zlib
from array import array
from collections.abc import Callable

import numpy as np
from numpy.typing import NDArray

BLOCK_STEPS = 1024
"""Steps drawn at once by `StepDraws`."""

Sampler = Callable[[np.random.Generator, int], NDArray[np.float64]]
"""Function that draws a given number of values from a generator."""


def generator(
    seed: int, purpose: str, rank: int = 0, step: int = 0
) -> np.random.Generator:
    """Return the random stream of one purpose, at one rank and step.

    Parameters
    ----------
    purpose : str
        Name of the stream, such as ``"batches"``, ``"slowdown"`` or ``"neighbor"``.
    rank, step : int
        Select the starting counter. Streams of consecutive steps do not overlap as
        long as each yields fewer than 2**66 numbers.
    """
    key = np.array([seed, zlib.crc32(purpose.encode())], dtype=np.uint64)
    counter = np.array([0, step, rank, 0], dtype=np.uint64)
    return np.random.Generator(np.random.Philox(key=key, counter=counter))


def _uniform(random: np.random.Generator, count: int) -> NDArray[np.float64]:
    return random.random(count)


class StepDraws:
    """One random number per step, as a pure function of (seed, purpose, rank, step).

    Creating a generator takes several microseconds, so `BLOCK_STEPS` steps are drawn at
    once.

    Parameters
    ----------
    seed, purpose, rank
        Select the stream; see `generator`.
    sample : callable, optional
        Distribution to draw from. The default is uniform on [0, 1).
    """

    def __init__(
        self, seed: int, purpose: str, rank: int, sample: Sampler = _uniform
    ) -> None:
        self._stream_key = (seed, purpose, rank)
        self._sample = sample
        self._block = -1
        self._numbers = array("d")  # a list of floats takes four times the memory

    def __getitem__(self, step: int) -> float:
        block, offset = divmod(step, BLOCK_STEPS)
        if block != self._block:
            self._draw(block)
        return self._numbers[offset]

    def take(self, first: int, count: int) -> NDArray[np.float64]:
        """Return the numbers of `count` consecutive steps, shape (count,)."""
        parts = []
        while count:
            block, offset = divmod(first, BLOCK_STEPS)
            if block != self._block:
                self._draw(block)
            parts.append(part := np.frombuffer(self._numbers)[offset : offset + count])
            first, count = first + part.size, count - part.size
        return np.concatenate(parts)

    def _draw(self, block: int) -> None:
        stream = generator(*self._stream_key, block)
        self._numbers = array("d", self._sample(stream, BLOCK_STEPS).tobytes())
        self._block = block

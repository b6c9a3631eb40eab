"""The elements of a benchmark's vector that carry markers.

They are evenly spaced over the whole vector, and have three purposes:

- A *marker* is 1 in one gradient and 0 in all others, so a model holds that gradient's
  weight there.
- The *counter* is 1 in every gradient, so a model holds the sum of all weights there.
- The *check elements* hold the same random number in one gradient, each times its own
  factor. A model holds the same weighted sum in all of them, unless some part of it
  has a different history.
"""

from dataclasses import dataclass
from functools import lru_cache

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import rng

MAX_CHECK_SPACING, MIN_CHECKS = 4096, 256
"""Every 4,096 consecutive elements include a check element; more in a small model."""

MAX_MARKERS = 2**16
"""Limit that keeps the work in a step small. Beyond it, a sample of the gradients gets
markers; all of them still contribute to the counter and the check elements."""

MIN_DIMENSION = 4 * MIN_CHECKS
"""Length of the shortest vector that has room for markers."""


@dataclass(frozen=True)
class MarkerLayout:
    """The places of the markers of one trial.

    The *compact form* of a vector is its elements at `positions`. It consists of rows
    of `width` elements, each of which begins with a check element.

    Attributes
    ----------
    positions : array of shape (rows * width,)
        Ascending indices into the vector.
    width : int
        Distance between two check elements in the compact form.
    factors : array of shape (rows,)
        The factor of each check element, which exposes a block in the wrong place.
    counter : int
        Index of the counter in the compact form.
    slots : array of shape (steps, markers per step)
        Indices of the markers in the compact form.
    stride : int
        One in this many gradients has a marker.
    """

    positions: NDArray[np.int64]
    width: int
    factors: NDArray[np.float64]
    counter: int
    slots: NDArray[np.int64]
    stride: int

    @property
    def steps(self) -> int:
        """Number of steps of each worker for which there are markers."""
        return len(self.slots)

    def slot(self, worker: int, step: int) -> int | None:
        """Return the index of a gradient's marker in the compact form, if any."""
        if step >= self.steps or (worker + step) % self.stride:
            return None
        return int(self.slots[step, worker // self.stride])

    def slots_of(self, worker: int, gradients: int) -> NDArray[np.int64]:
        """Return every `slot` of a worker's first `gradients` gradients."""
        marked = self.slots[-worker % self.stride : gradients : self.stride]
        # A server has no gradients, and no column.
        return marked[:, worker // self.stride] if gradients else marked.ravel()


@lru_cache(maxsize=1)  # simulated ranks share it
def create_layout(dimension: int, workers: int, steps: int) -> MarkerLayout:
    """Return the layout for a vector of at least `MIN_DIMENSION` elements."""
    rows = max(MIN_CHECKS, -(-dimension // MAX_CHECK_SPACING) + 1)
    room = min(MAX_MARKERS, rows * (dimension // (2 * rows) - 1) - 1)
    steps = min(steps, room)
    stride = -(-workers // (room // steps))
    per_step = -(-workers // stride)
    width = 1 + -(-(steps * per_step + 1) // rows)
    random = rng.generator(0, "marker layout")
    indices = np.arange(rows * width)
    counter, *slots = random.permutation(indices[indices % width != 0]).tolist()
    return MarkerLayout(
        positions=indices * dimension // indices.size,
        width=width,
        factors=random.uniform(1.0, 2.0, rows),
        counter=counter,
        slots=np.reshape(slots[: steps * per_step], (steps, per_step)),
        stride=stride,
    )

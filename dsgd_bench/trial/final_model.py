"""Final model of a plug-in algorithm that does not yield the array it was given."""

import hashlib

import numpy as np

from dsgd_bench import arrays
from dsgd_bench.algorithms.base import Algorithm, Steps
from dsgd_bench.arrays import Array
from dsgd_bench.errors import AlgorithmError


class FinalModel:
    """Closes a plug-in algorithm and determines the model that it ends with.

    Built-in algorithms leave that model in the array `x` that they were given. A
    plug-in may train in another array, rebind `x`, or yield an average of iterates.

    Parameters
    ----------
    x : array of shape (dim,)
        The array that the algorithm is about to be given.
    algorithm : Algorithm
        The plug-in. If it is asynchronous or has servers, updates may still be written
        to `x` while its generator is being closed. In that case `x` is the final model,
        because it is more recent than the last model yielded.
    """

    def __init__(self, x: Array, algorithm: Algorithm) -> None:
        self._x = x
        self._drains = not algorithm.end_together or "center" in algorithm.traits
        self._initial_digest = _digest(arrays.to_host(x))

    def close(self, steps: Steps, yielded: Array) -> Array:
        """Close `steps`, whose last model was `yielded`; return the model to evaluate.

        If the algorithm never wrote to `x`, the model is also copied there, because a
        checkpoint resumes from `x`.

        Raises
        ------
        AlgorithmError
            If `yielded` does not have the shape of a model.
        """
        x = self._x
        if yielded is x:
            steps.close()
            return arrays.to_host(x)
        if getattr(yielded, "shape", None) != x.shape:
            raise AlgorithmError(
                f"the algorithm yields an object of type {type(yielded).__name__} and "
                f"shape {getattr(yielded, 'shape', ())}, not a model of shape "
                f"{x.shape}: write `yield x`"
            )
        # copied first, because closing may free the window that holds it
        last = arrays.to_host(yielded).astype(x.dtype)
        before = arrays.to_host(x).copy() if self._drains else None
        steps.close()
        after = arrays.to_host(x)
        if before is not None and not np.array_equal(before, after, equal_nan=True):
            return after
        if _digest(after) == self._initial_digest:
            arrays.copy(last, x)
        return last


def _digest(x: Array) -> bytes:
    """Return a hash of a host vector, which detects changes without keeping a copy."""
    return hashlib.sha256(np.ascontiguousarray(x).data).digest()

"""Fingerprints of a problem's initial model and data, to compare between processes.

They are numbers compared with a tolerance, not hashes, because nodes with different
processors round differently.
"""

from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import to_host
from dsgd_bench.problems.base import Problem
from dsgd_bench.problems.plugin import PluginProblem, user_errors
from dsgd_bench.spec.seeding import seeded

PROBE_BATCHES = 4
"""Mini-batches on which a plug-in problem is probed."""

SUMMARY_ELEMENTS = 2**16
"""Maximum number of elements of an array, evenly spaced, that enter its summary."""

RELATIVE_TOLERANCE = 1e-4
"""Largest difference between equal summaries, relative to the norm of the array."""

Fingerprint = dict[str, list[list[float]]]
"""Name of a part, such as ``"data"`` -> summaries of its arrays."""


def probe_batches(samples: int, batch: int) -> NDArray[np.intp]:
    """Return read-only mini-batches, one per row, spread over all samples."""
    indices = np.linspace(0, samples - 1, PROBE_BATCHES * batch).astype(np.intp)
    indices.setflags(write=False)
    return indices.reshape(PROBE_BATCHES, batch)


def fingerprint(problem: Problem, batch: int) -> Fingerprint:
    """Summarize the initial model and, for a plug-in problem, the data."""
    sizes = [[0.0, float(problem.samples), float(problem.dimension)]]
    parts = {
        "sizes": sizes,
        "initial models": [summarize_array(to_host(problem.initial()))],
    }
    if isinstance(problem, PluginProblem):
        with user_errors(f"problem {problem.name}"), np.errstate(all="ignore"):
            parts["data"] = _data_summaries(problem, batch)
    return parts


def first_difference(left: Fingerprint, right: Fingerprint) -> str:
    """Return the name of the first part that differs, or an empty string."""
    return next(
        (part for part in left if not summaries_match(left[part], right[part])), ""
    )


def summaries_match(
    lefts: Sequence[Sequence[float]], rights: Sequence[Sequence[float]]
) -> bool:
    """Return whether two lists of summaries are equal, up to rounding."""
    return len(lefts) == len(rights) and all(
        np.allclose(left, right, rtol=0, atol=RELATIVE_TOLERANCE * left[0])
        for left, right in zip(lefts, rights, strict=True)
    )


def summarize_array(array: NDArray[Any]) -> list[float]:
    """Return the norm and two fixed projections; non-finite elements count as zero."""
    stride = max(1, array.size // SUMMARY_ELEMENTS)
    values = array.flat[::stride].astype(np.float64)
    values[~(np.abs(values) < 1e100)] = 0.0
    phase = np.arange(1.0, values.size + 1) ** 2
    projections = values @ np.cos(phase), values @ np.sin(phase)
    return [float(np.linalg.norm(values)), *map(float, projections)]


def _data_summaries(problem: PluginProblem, batch: int) -> list[list[float]]:
    """Summarize the data through gradients, which works wherever they are stored.

    A gradient with a private source of noise cannot be compared. Such a problem is
    summarized by the array attributes that its methods leave unchanged.
    """
    before = _attribute_summaries(problem)
    first, second = (_gradient_summaries(problem, batch) for _ in range(2))
    if summaries_match(first, second):
        return first
    if problem.has_evaluate:  # it may have scratch arrays, too
        problem.evaluate([problem.initial()])
    after = _attribute_summaries(problem)
    return [before[name] for name in sorted(before) if before[name] == after.get(name)]


def _gradient_summaries(problem: PluginProblem, batch: int) -> list[list[float]]:
    x = problem.initial()
    x += 0.01 * np.cos(np.arange(x.size, dtype=x.dtype))  # zero may hide the inputs
    out, summaries = np.zeros_like(x), []
    with seeded(0):
        for indices in probe_batches(problem.samples, batch):
            problem.gradient(x, indices, out)
            summaries.append(summarize_array(out))
    return summaries


def _attribute_summaries(problem: PluginProblem) -> dict[str, list[float]]:
    return {
        name: summarize_array(value)
        for name, value in problem.attributes().items()
        if isinstance(value, np.ndarray) and value.dtype.kind in "biuf"
    }

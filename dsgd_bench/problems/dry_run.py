"""Dry run of a plug-in problem: one call of each method, before any rank starts."""

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import Array
from dsgd_bench.errors import ConfigError
from dsgd_bench.problems.fingerprint import probe_batches
from dsgd_bench.problems.plugin import EVALUATION_SAMPLES, PluginProblem, user_errors
from dsgd_bench.spec.seeding import seeded

SENTINEL = 1e30
"""Value that fills ``out`` before a call; it is finite in every supported dtype."""

SENTINEL_THRESHOLD = 1e20
"""Magnitude above which an element of ``out`` still depends on `SENTINEL`."""


def dry_run(problem: PluginProblem, batch: int) -> None:
    """Call ``gradient`` and ``evaluate`` as a trial with this batch size would.

    Raises
    ------
    ConfigError
        If a method raises, returns the wrong type or modifies the model, or if
        ``gradient`` does not overwrite every element of ``out``.
    """
    with seeded(0), np.errstate(all="ignore"):
        for indices in probe_batches(problem.samples, batch):
            _check_gradient(problem, indices)
        x = problem.initial()
        if problem.has_evaluate:
            with user_errors(f"problem {problem.name}: evaluate(x)"):
                problem.evaluate([x])
            _check_unmodified(problem, x, "evaluate")
            return
        count = min(EVALUATION_SAMPLES, problem.samples)
        call = f"gradient() of {count} samples, which replaces the missing evaluate(x),"
        with user_errors(f"problem {problem.name}: {call}"):
            problem.gradient(x, np.arange(count), np.empty_like(x))


def _check_gradient(problem: PluginProblem, indices: NDArray[np.intp]) -> None:
    over_zeros = _gradient(problem, indices, 0.0)
    if not np.isfinite(over_zeros).all():
        raise ConfigError(
            f"problem {problem.name}: gradient() is not finite at the initial model: "
            "check the data for NaN, or define initial()"
        )
    over_sentinel = _gradient(problem, indices, SENTINEL)
    stale = ~(np.abs(over_sentinel) < SENTINEL_THRESHOLD)
    stale &= np.abs(over_zeros) < SENTINEL_THRESHOLD
    if not stale.any():
        return
    if over_zeros[stale].any():
        fault = "adds to the previous contents of out: start with out[:] = 0"
    elif stale.all():
        fault = "does not write into out: assign with out[:] = ..., not out = ..."
    else:
        fault = (
            f"does not write {stale.sum()} of the {stale.size} elements of out, such "
            f"as out[{stale.argmax()}]: start with out[:] = 0"
        )
    raise ConfigError(f"problem {problem.name}: gradient() {fault}")


def _gradient(problem: PluginProblem, indices: NDArray[np.intp], fill: float) -> Array:
    """Return the gradient at the initial model, written over a vector of `fill`."""
    x = problem.initial()
    out = np.full_like(x, fill)
    with user_errors(f"problem {problem.name}: gradient(x, indices, out)"):
        problem.gradient(x, indices, out)
    _check_unmodified(problem, x, "gradient")
    return out


def _check_unmodified(problem: PluginProblem, x: Array, method: str) -> None:
    # the tolerance admits finite differences, which perturb x and restore it
    if not np.allclose(x, problem.initial(), rtol=1e-5, atol=1e-7):
        raise ConfigError(
            f"problem {problem.name}: {method}() modifies the model x: work on a copy"
        )

"""Loss estimation on a fixed subsample of the training set, with standard errors.

The subsample depends only on its seed, so all models of all algorithms in a repeat are
evaluated on the same samples. The sampling error is then nearly the same for all
models, and the error of a difference is far smaller than each model's standard error.
"""

from collections.abc import Sequence

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import rng
from dsgd_bench.problems.base import Evaluation

Losses = NDArray[np.float64]

MIN_EVALUATED_BATCHES = 8
"""The fewest recorded batches in an evaluation; their rows may be single tokens."""


def count_batches(sample: int, rows: int) -> int:
    """Return the size of an evaluation whose samples are recorded batches of `rows`."""
    return max(sample // rows, MIN_EVALUATED_BATCHES) if sample and rows > 1 else sample


def draw_subsample(
    samples: int, subsample_size: int, seed: int
) -> NDArray[np.int64] | None:
    """Return the indices of the training subsample on which losses are computed.

    Parameters
    ----------
    subsample_size : int
        Number of samples to draw without replacement, or 0 for all.
    seed : int
        The problem's ``sample_seed``.

    Returns
    -------
    NDArray[numpy.int64] or None
        Sorted indices, shape (subsample_size,), or None for the full training set.
    """
    if subsample_size == 0 or subsample_size >= samples:
        return None
    order = rng.generator(seed, "evaluation").permutation(samples)
    return np.sort(order[:subsample_size]).astype(np.int64)


@np.errstate(over="ignore", invalid="ignore")
def summarize_losses(
    losses: Losses,
    samples: int,
    penalties: Sequence[float],
    accuracies: Sequence[float],
    validation_losses: Sequence[float] | None = None,
) -> list[Evaluation]:
    """Build an `Evaluation` for each model from its per-sample losses.

    The standard error of a mean under sampling without replacement is
    s / sqrt(n) * sqrt(1 - n / N), which is 0 for n = N (W. G. Cochran, *Sampling
    Techniques*, 3rd edition, Wiley 1977, theorem 2.2).

    Parameters
    ----------
    losses : array of shape (models, n)
        Loss of each model on each sample, without regularization.
    samples : int
        N, the size of the training set.
    penalties, accuracies : sequence of float
        Regularization term and held-out accuracy of each model.
    validation_losses : sequence of float, optional
        Held-out loss of each model, without regularization.
    """
    n = losses.shape[1]
    errors = np.zeros(len(losses))
    if n < samples:
        errors = losses.std(axis=1, ddof=1) * np.sqrt((1 / n) * (1 - n / samples))
    held_losses = validation_losses or [np.nan] * len(losses)
    return [
        Evaluation(float(mean) + penalty, accuracy, float(error), held_loss)
        for mean, penalty, accuracy, error, held_loss in zip(
            losses.mean(axis=1), penalties, accuracies, errors, held_losses, strict=True
        )
    ]

"""Diluted digits: a small stand-in for a model with a given critical batch.

Formula   digit j belongs to sample j mod N, and has the weight d = N / 1536
          gradient of a sample = d * sum of its digits' gradients + c x
Model     the perceptron of `mlp`, with 32 hidden units, on centered pixels

The mean gradient is that of the digits for any *dilution* d. Its variance is about d
times theirs, and so is the critical batch. With d > 1, most samples are blank; with
d < 1, a sample holds several digits. An epoch has every digit once.

A blank is computed like a digit, with the weight 0, so every step launches the same
kernels. The loss of a mini-batch is not weighted, and thus estimates the training loss.
"""

import math
from dataclasses import replace

import numpy as np
from numpy.typing import NDArray

from dsgd_bench import arrays
from dsgd_bench.arrays import HOST, Array, Device
from dsgd_bench.errors import ConfigError
from dsgd_bench.problems.base import ReadyCallback, parse_dtype
from dsgd_bench.problems.classifier import BatchNetwork, ClassifierSettings
from dsgd_bench.problems.data import DIGITS_TRAINING_SAMPLES, load_digits
from dsgd_bench.problems.mlp import Perceptron
from dsgd_bench.spec.ranges import LargePositiveInt

HIDDEN, REGULARIZATION = (32,), 1e-4

RANK_BATCH = 2
"""The samples that stand for one batch of the model."""

CRITICAL_RANKS = 100
"""Ranks with `RANK_BATCH` at which all-reduce needs twice its least samples, if d = 1.

It holds for a target loss of 0.05, with the best learning rate and momentum.
"""

MIN_CRITICAL_RANKS, MAX_CRITICAL_RANKS = 2, 100_000


def count_samples(critical_batch: int, model_batch: int) -> int:
    """Return the samples of an epoch, including the blank ones.

    Raises
    ------
    ConfigError
        If the ratio of the two batches is implausible.
    """
    critical_ranks = critical_batch / model_batch
    if not MIN_CRITICAL_RANKS <= critical_ranks <= MAX_CRITICAL_RANKS:
        raise ConfigError(
            f"a critical batch of {critical_batch:,} is {critical_ranks:,.6g} times a "
            f"rank's batch of {model_batch:,}, but must be {MIN_CRITICAL_RANKS} to "
            f"{MAX_CRITICAL_RANKS:,} times that: count it over all ranks, and give "
            "both in samples or both in tokens (problem.critical_batch and "
            "problem.model_batch)"
        )
    return round(DIGITS_TRAINING_SAMPLES * critical_ranks / CRITICAL_RANKS)


class DilutedDigits(Perceptron):
    """Digits with the critical batch of another model; see `Problem` for the methods.

    Parameters
    ----------
    critical_batch : int
        Global batch at which all-reduce needs twice its least samples for that model.
    model_batch : int
        That model's batch per rank, in the same unit. A ``problem.batch`` of 2 stands
        for it.
    recorded : bool
        Whether GPU kernels are captured in a CUDA graph and replayed.
    seed : int
        Seed of the initial model.
    dtype : str
        ``"float32"`` or ``"float64"``.
    device : Device
        Compute device.

    Raises
    ------
    ConfigError
        If a setting is invalid.
    """

    can_stack_seeds = True

    def __init__(
        self,
        *,
        critical_batch: LargePositiveInt = CRITICAL_RANKS * RANK_BATCH,
        model_batch: LargePositiveInt = RANK_BATCH,
        recorded: bool = True,
        seed: int = 0,
        dtype: str = "float32",
        device: Device = HOST,
    ) -> None:
        samples = count_samples(critical_batch, model_batch)
        digits = load_digits(parse_dtype(dtype))
        mean = digits.inputs.mean(axis=0)
        centered = replace(
            digits, inputs=digits.inputs - mean, held_inputs=digits.held_inputs - mean
        )
        setup = ClassifierSettings(REGULARIZATION, seed, dtype, device, recorded)
        super().__init__(centered, setup, HIDDEN)
        self.samples, self.evaluated_samples = samples, DIGITS_TRAINING_SAMPLES
        places = math.ceil(DIGITS_TRAINING_SAMPLES / samples)
        self.labels = np.resize(digits.labels, samples) if places == 1 else None
        self._offsets = samples * np.arange(places)
        # The network averages over all places, whereas a sample adds its digits.
        self._weight = self.dtype.type(places * samples / DIGITS_TRAINING_SAMPLES)
        self._weights: dict[int, Array] = {}

    def gradient(
        self,
        x: Array,
        indices: NDArray[np.intp],
        out: Array,
        ready: ReadyCallback | None = None,
    ) -> float:
        """Write the mean gradient over `indices` into `out`; return the mean loss."""
        digits, weights = self._find_digits(np.asarray(indices))
        count = len(digits)
        if count not in self._weights:
            self._weights[count] = self._device.xp.zeros((count, 1), self.dtype)
        arrays.copy_from_host(weights[:, None], self._weights[count])
        return super().gradient(x, digits, out, ready)

    def gradients(
        self, models: Array, batches: NDArray[np.intp], out: Array
    ) -> NDArray[np.float64]:
        """Compute `gradient` for each row of `models`; see `base.Stackable`."""
        digits, weights = self._find_digits(batches)
        return self._stack_gradients(models, digits, out, weights)

    def work_bytes(self, count: int) -> int:
        return super().work_bytes(count * len(self._offsets))

    def _find_digits(self, batches: NDArray[np.intp]) -> tuple[NDArray[np.intp], Array]:
        """Return the digit and the weight of every place, along the last axis."""
        places = (batches[..., None] + self._offsets).reshape(*batches.shape[:-1], -1)
        is_filled = places < DIGITS_TRAINING_SAMPLES
        return places % DIGITS_TRAINING_SAMPLES, is_filled * self._weight

    def _forward_and_loss(self, batch: BatchNetwork, x: Array) -> None:
        super()._forward_and_loss(batch, x)
        score_gradients = batch.network.scores
        score_gradients *= self._weights[len(batch.indices)]

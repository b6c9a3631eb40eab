"""The training target of each size of the standard benchmark.

small    K. He et al. (arXiv:1512.03385, section 4.2) train ResNet-20 to an error of
         8.75 % in 64,000 steps of 128 images. The critical batch is that of CIFAR-10 in
         S. McCandlish et al. (arXiv:1812.06162, Table 1, read in a secondary source),
         which was not measured for this target.
medium   A line through the ten reference convergence points of MLPerf Training 2.1 for
         ResNet-50 (github.com/mlcommons/logging, rcps_resnet.json).
large    20 tokens per parameter, as in `dsgd-bench recommend`, with the critical batch
         of `predict_critical_tokens`. A sample has 512 tokens.
"""

import math
from typing import NamedTuple

from dsgd_bench.spec.benchmark import OptimizerName

MAX_CRITICAL_BATCHES = 4
"""Default limit of the global batch, in critical batches, without a published one."""

COEFFICIENT, EXPONENT = 0.0471 * 2048, 0.462
"""The critical batch size in tokens, as a power of the run's (arXiv:2505.13738)."""

ASSUMED_LEAST_STEPS = 1000
"""Steps that a user's model is assumed to need with any batch. The three sizes need 940
to 8,000, and fine-tuning runs are shorter."""

MIN_LEAST_STEPS = 50
"""Limit on the power law, which was fitted to pre-training, and would let a run of a
million tokens end in 18 steps."""


class Target(NamedTuple):
    """A model's target quality, and the samples that all-reduce needs to reach it.

    The global batch B needs ``least_samples * (1 + B / critical_batch)`` samples.
    `recipe` names the training that these figures assume. Unless it `has_samples`,
    `least_samples` is a million, and an answer gives only ratios of hours.
    `present_batch` is the global batch of the user's DDP run. All of these count
    samples; an answer counts tokens if there are `tokens_per_sample`.
    """

    description: str
    least_samples: float
    critical_batch: float
    max_batch: float | None = None
    recipe: str = ""
    has_samples: bool = True
    assumes_critical_batch: bool = False
    optimizer: OptimizerName = "sgd"
    present_batch: float | None = None
    tokens_per_sample: int = 0
    min_message_bits: int = 16

    @property
    def uses_adam(self) -> bool:
        """Whether the model is trained with Adam."""
        return self.optimizer == "adamw"

    @property
    def hides_sequences(self) -> bool:
        """Whether a batch counts tokens, which form sequences of an unknown length."""
        return self.tokens_per_sample == 1

    @property
    def batch_limit(self) -> float:
        """The largest global batch that accumulation may reach."""
        return self.max_batch or MAX_CRITICAL_BATCHES * self.critical_batch


TARGETS: dict[str, Target] = {
    "small": Target(
        "91.25 % top-1 on CIFAR-10",
        least_samples=64_000 * 128 / (1 + 128 / 900),
        critical_batch=900,
        recipe="143 epochs or more",
    ),
    "medium": Target(
        "75.9 % top-1 on ImageNet",
        least_samples=34.6 * 1_281_167,
        critical_batch=47_000,
        max_batch=67_840,
        recipe="35 epochs or more, as in MLPerf",
    ),
    "large": Target(
        "the loss of 26 billion tokens",
        least_samples=20 * 1_312_804_864 / 512,
        critical_batch=12_300,
        recipe="one epoch with Adam",
        optimizer="adamw",
    ),
}

UNKNOWN_TARGET = Target(
    "",
    least_samples=1e6,
    critical_batch=TARGETS["large"].critical_batch,
    has_samples=False,
    assumes_critical_batch=True,
    optimizer="adamw",
)
"""The target of a user's own model, with the median critical batch of the sizes."""


def predict_critical_tokens(tokens: float) -> float:
    """Return the batch that doubles the `tokens` which a small batch needs."""
    return float(COEFFICIENT * tokens**EXPONENT)


def assume_critical_batch(target: Target, micro_batch: int) -> float:
    """Return the critical batch in samples that the length of a run suggests.

    A short run needs fewer steps than the constants assume, so it gets the square root
    of its samples. That limit was chosen on three tiny workloads, and has no theory.
    """
    samples, length = target.least_samples, target.tokens_per_sample
    root = math.sqrt(samples)
    if length:
        by_law = predict_critical_tokens(samples * length) / length
        batch = min(by_law, max(samples / MIN_LEAST_STEPS, root))
    else:
        batch = max(samples / ASSUMED_LEAST_STEPS, root)
    return max(batch, micro_batch)

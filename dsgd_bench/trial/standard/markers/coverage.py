"""The trials whose marked gradients have a meaning.

Markers show weights only if the model is a weighted sum of the gradients, with the same
weights in all its elements, and if every weight ends at 1 / workers.
"""

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.algorithms.facts import Setup, evaluate_amount
from dsgd_bench.spec import communication
from dsgd_bench.spec.trial import OptimizerSpec, Trial
from dsgd_bench.trial.standard.markers.layout import MIN_DIMENSION

MAX_MOMENTUM = 1e-8
"""Momentum up to which it changes no weight by more than the rounding of float32."""


def explain_exclusion(trial: Trial, dimension: int) -> str:
    """Return a clause on why a trial's gradients cannot be marked; else ``""``."""
    algorithm = ALGORITHMS[trial.algorithm.kind]
    setup = algorithm.setup(trial.algorithm.settings, trial.ranks)
    if dimension < MIN_DIMENSION:
        return f"its model has fewer than {MIN_DIMENSION:,} parameters"
    if trial.failures.is_active:
        return "its workers fail"
    if not _is_plain_sgd(trial.optimizer):
        return "its optimizer changes the weights of the gradients"
    return explain_algorithm(algorithm, setup)


def reads_whole_models(trial: Trial) -> bool:
    """Return whether each gradient is computed at a model with a single history."""
    algorithm = ALGORITHMS[trial.algorithm.kind]
    servers = algorithm.servers(trial.algorithm.settings, trial.ranks)
    has_independent_shards = servers > 1 and not algorithm.synchronous
    adds_arrivals = "eventually-identical" in algorithm.traits
    merges_parts = algorithm.lock_free or (adds_arrivals and not algorithm.synchronous)
    return not (has_independent_shards or merges_parts)


def _is_plain_sgd(optimizer: OptimizerSpec) -> bool:
    rescales = optimizer.clip or optimizer.raw_lr or optimizer.reference_batch
    return (
        optimizer.kind == "sgd"
        and optimizer.momentum <= MAX_MOMENTUM
        and optimizer.schedule.is_constant
        and not (optimizer.weight_decay or rescales)
    )


def explain_algorithm(algorithm: Algorithm, setup: Setup) -> str:
    """Return a clause on why markers cannot describe an algorithm; else ``""``."""
    has_codec = setup.settings.get("codec", "none") != "none"
    is_rounded = communication.sixteen_bit_dtype(setup.settings)
    if algorithm.compression or has_codec or is_rounded:
        return "it compresses its messages"
    if algorithm.equal_weights is not None:
        if not evaluate_amount(algorithm.equal_weights, setup):
            return "it does not give all gradients the same weight"
    elif "mean-preserving" not in algorithm.traits:
        return "its Facts lack the trait mean-preserving, so it may alter gradients"
    if not (algorithm.elementwise or algorithm.balances):
        return "its Facts lack elementwise=True, so it may treat parameters unequally"
    return ""

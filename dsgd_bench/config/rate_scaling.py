"""The learning rate and weight decay that ``optimizer.scaling`` gives a trial."""

from typing import NamedTuple

from msgspec import structs

from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.algorithms.facts import Facts
from dsgd_bench.spec.trial import BudgetSpec, OptimizerSpec, Trial

ADAMW_KINDS = ("adamw", "torch.optim.AdamW")
ADAM_KINDS = ("adam", "torch.optim.Adam", *ADAMW_KINDS)

MUON = "torch.optim.Muon"

MUON_DEFAULTS = {"adjust_lr_fn": "match_rms_adamw"}
"""Scales Muon's update like AdamW's, so that one learning rate suits both."""

TORCH_ADAMW_DECAY = 0.01
"""Default weight decay of ``torch.optim.AdamW``."""

DECAY_FACTOR = "decay factor"
"""The option by which `trial.pytorch.factory` scales every group's weight decay."""


def find_family(spec: OptimizerSpec) -> str:
    """Return "adamw" or "adam" for those families of optimizers, and otherwise ""."""
    if spec.kind in ADAM_KINDS:
        return "adamw" if spec.kind in ADAMW_KINDS else "adam"
    return spec.family if spec.uses_torch else ""


def has_unknown_family(trial: Trial) -> bool:
    """Return whether a trial's rate depends on a family that only building shows."""
    spec = trial.optimizer
    return spec.scaling == "auto" and spec.uses_torch and not find_family(spec)


def scale_optimizer(
    trial: Trial, workers: int, facts: Facts | None = None
) -> OptimizerSpec:
    """Return the optimizer as the workers apply it; `facts` are a plug-in's."""
    spec, batch = trial.optimizer, trial.step_batch * workers
    if spec.scaling == "linear":
        return structs.replace(spec, lr=spec.scaled_lr(batch), reference_batch=0)
    # Most ranks do not need this module.
    from dsgd_bench.config.learning_rate import scaling_rule

    rule = scaling_rule(
        trial.algorithm.kind,
        "adamw" if find_family(spec) else "sgd",
        workers,
        settings=trial.algorithm.settings,
        facts=facts,
    )
    reference = spec.reference_batch or batch
    lr = spec.lr * rule.rate_factor(min(batch, reference), reference)
    spec = structs.replace(spec, lr=lr, reference_batch=0, scaling="linear")
    if find_family(spec) != "adamw":  # the decay is then a part of the gradient
        return spec
    if spec.kind not in ADAMW_KINDS:
        factor = {DECAY_FACTOR: rule.decay_factor} if rule.decay_factor != 1 else {}
        return structs.replace(spec, options=spec.options | factor)
    if not spec.uses_torch:
        return structs.replace(spec, weight_decay=spec.weight_decay * rule.decay_factor)
    decay = spec.options.get("weight_decay", TORCH_ADAMW_DECAY) * rule.decay_factor
    return structs.replace(spec, options=spec.options | {"weight_decay": decay})


class AppliedTraining(NamedTuple):
    """The values that a user's loop needs to train as a trial did.

    Attributes
    ----------
    optimizer : OptimizerSpec
        The optimizer after its scaling to the batch and the workers.
    budget : BudgetSpec
        The budget, with its limits in tokens and per rank converted to samples.
    global_batch : float
        Samples in one step of all workers.
    """

    optimizer: OptimizerSpec
    budget: BudgetSpec
    global_batch: float


def find_training(trial: Trial, algorithm: Algorithm) -> AppliedTraining:
    """Return the optimizer, budget and batch that a trial's workers applied."""
    workers = trial.ranks - algorithm.servers(trial.algorithm.settings, trial.ranks)
    return AppliedTraining(
        scale_optimizer(trial, workers, algorithm),
        trial.budget.in_samples(trial.problem, trial.mpi_ranks),
        workers * trial.mean_step_batch,
    )

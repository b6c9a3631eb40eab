"""Compatibility of optimizers with the update rules of the algorithms."""

from collections.abc import Iterable

from msgspec import Struct, structs

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.algorithms.facts import OPTIMIZERS, Facts
from dsgd_bench.errors import ConfigError


class OptimizerUse(Struct, frozen=True):
    """The properties of an optimizer that decide which algorithms accept it.

    Attributes
    ----------
    name : str
        The optimizer's name in messages.
    sgd : bool
        Whether it is SGD, with or without momentum and weight decay.
    momentum, weight_decay, clip : bool
        Whether it uses them.
    """

    name: str
    sgd: bool = False
    momentum: bool = False
    weight_decay: bool = False
    clip: bool = False

    def with_clip(self, norm: float) -> "OptimizerUse":
        """Return the optimizer with gradients clipped to `norm`, unless that is 0."""
        return structs.replace(self, clip=norm > 0)

    @property
    def unclipped_sgd(self) -> bool:
        """Whether the update is linear in the gradients, so that they may be summed."""
        return self.sgd and not self.clip

    @property
    def plain(self) -> bool:
        """Whether the update is -lr g."""
        return self.unclipped_sgd and not (self.momentum or self.weight_decay)

    def __str__(self) -> str:
        extras = ["momentum"] * self.momentum + ["weight decay"] * self.weight_decay
        if self.sgd and extras:
            return f"{self.name} with {' and '.join(extras)}"
        return self.name


def accepts_optimizer(algorithm: Facts, use: OptimizerUse) -> bool:
    """Return whether an algorithm's update rule allows an optimizer."""
    return {
        "any": True,
        "sgd": use.sgd,
        "sgd-without-momentum": use.sgd and not use.momentum,
        "plain-sgd": use.sgd and not (use.momentum or use.weight_decay),
    }[algorithm.optimizers]


def check_optimizer(
    algorithm: Algorithm, use: OptimizerUse, among: Iterable[str] | None = None
) -> None:
    """Reject an optimizer that an algorithm's update rule does not allow.

    Parameters
    ----------
    algorithm : Algorithm
        The algorithm.
    use : OptimizerUse
        The optimizer.
    among : iterable of str, optional
        Names of the algorithms that may be suggested; by default all built-in ones.

    Raises
    ------
    ConfigError
        If it is not allowed. The message names the algorithms that accept it.
    """
    if accepts_optimizer(algorithm, use):
        return
    names = ALGORITHMS if among is None else among
    accepting = [name for name in names if accepts_optimizer(ALGORITHMS[name], use)]
    raise ConfigError(
        f"algorithm {algorithm.name} has its own update rule and cannot use {use}: use "
        f"{OPTIMIZERS[algorithm.optimizers]}, or an algorithm that accepts this "
        f"optimizer: {', '.join(accepting)}"
    )

"""The ``balance`` argument, and the conversion of a script's training loader."""

import copy
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Self

from torch.utils.data import (
    BatchSampler,
    DataLoader,
    DistributedSampler,
    IterableDataset,
    RandomSampler,
    SequentialSampler,
)

from dsgd_bench.errors import ConfigError
from dsgd_bench.pytorch.balancing.sampler import BalancedSampler
from dsgd_bench.pytorch.job import world

KEYS = ("max_batch_size", "min_batch_size", "shares", "accumulation_steps", "weight")


@dataclass(frozen=True)
class Balance:
    """An adapter's ``balance`` argument.

    Attributes
    ----------
    options : dict
        Arguments of `BalancedSampler`.
    weight : callable or None
        Returns the number of terms of which a batch's loss is the mean.
    """

    options: dict[str, Any]
    weight: Callable[[Any], Any] | None

    @classmethod
    def read(cls, value: object) -> Self | None:
        """Check the argument; return None if it is off, or there is only one rank."""
        given = {} if isinstance(value, bool) else value
        if not isinstance(given, Mapping) or not set(given) <= set(KEYS):
            raise ConfigError(
                f"balance is {value!r:.60}: pass True, or a dictionary with any of the "
                f"keys {', '.join(KEYS)}"
            )
        options = dict(given)
        weight = options.pop("weight", None)
        if not (weight is None or callable(weight)):
            raise ConfigError(
                f"the weight in balance is {weight!r:.60}: pass a function that takes "
                "a batch and returns its number of tokens"
            )
        is_on = value is not False and world.get_world_size() > 1
        return cls(options, weight) if is_on else None

    def create_sampler(self, loader: Any, **defaults: Any) -> BalancedSampler:
        """Return a sampler with the batch size and the kind of order of `loader`."""
        if obstacle := _find_obstacle(loader):
            raise ConfigError(
                "balance draws the samples by index, in random or sequential order, "
                f"but the training loader {obstacle}: use a plain DataLoader with a "
                "batch_size over a map-style data set, or remove balance"
            )
        order, batches = loader.sampler, loader.batch_sampler
        options = {"batch_size": batches.batch_size, "drop_last": batches.drop_last}
        options |= {"shuffle": isinstance(order, RandomSampler)} | defaults
        if isinstance(order, DistributedSampler):
            options |= {"shuffle": order.shuffle, "seed": order.seed}
        return BalancedSampler(loader.dataset, **options | self.options)


def _find_obstacle(loader: Any) -> str:
    """Describe the property of a loader that a `BalancedSampler` cannot reproduce."""
    if not isinstance(loader, DataLoader) or hasattr(loader, "load_state_dict"):
        return f"is a {type(loader).__name__}"
    if isinstance(loader.dataset, IterableDataset):
        return "has an iterable data set"
    if type(loader.batch_sampler) is not BatchSampler or loader.batch_size is None:
        return "forms its own batches"
    order = loader.sampler
    if type(order) not in (RandomSampler, SequentialSampler, DistributedSampler):
        return f"has a {type(order).__name__}"
    if isinstance(order, RandomSampler) and (
        order.replacement or len(order) != len(order.data_source)
    ):
        return "does not draw each sample once"
    return "" if getattr(loader, "in_order", True) else "has in_order=False"


def with_sampler(loader: DataLoader[Any], sampler: BalancedSampler) -> DataLoader[Any]:
    """Return a copy of a loader, of any subclass, whose batches are `sampler`'s."""
    balanced = copy.copy(loader)
    vars(balanced).update(batch_sampler=sampler, _iterator=None)
    return balanced


def reject_own_sampler(loader: object) -> None:
    """Raise `ConfigError` if a script passes a `BalancedSampler` to a framework."""
    if isinstance(getattr(loader, "batch_sampler", None), BalancedSampler):
        raise ConfigError(
            "the loader has a BalancedSampler, but an adapter creates its own: use a "
            "plain DataLoader, and pass balance=True to the adapter"
        )

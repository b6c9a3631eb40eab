"""The order of an epoch's samples, its batches, and the position in it."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import accumulate, pairwise
from typing import Any, NamedTuple

import numpy as np
import torch

from dsgd_bench.errors import ConfigError


class Position(NamedTuple):
    """The samples that are left of an epoch, whatever the number of ranks.

    Attributes
    ----------
    epoch : int
        The epoch, which selects the order.
    offset : int
        The place in that order from which no sample has been used.
    carried : tuple of int
        Other samples that a rank had drawn, but not trained on. They come first.
    """

    epoch: int = 0
    offset: int = 0
    carried: tuple[int, ...] = ()


class Draw(NamedTuple):
    """One rank's samples for one step.

    Attributes
    ----------
    plan, number : EpochPlan, int
        The pass over the data, and its batch, to which they belong.
    batches : list of list of int
        The indices of each forward pass.
    shares : tuple of int
        The samples of all ranks that divide that batch.
    weight : float
        This rank's share relative to the mean share.
    """

    plan: "EpochPlan"
    number: int
    batches: list[list[int]]
    shares: tuple[int, ...]
    weight: float


@dataclass(frozen=True)
class DataOrder:
    """The order of a data set in every epoch, which is that of `DistributedSampler`."""

    samples: int
    shuffle: bool
    seed: int

    def indices(self, epoch: int) -> np.ndarray:
        """Return the indices of all samples."""
        if not self.shuffle:
            return np.arange(self.samples)
        generator = torch.Generator().manual_seed(self.seed + epoch)
        order = torch.randperm(self.samples, generator=generator, device="cpu")
        return np.asarray(order.numpy())

    def to_state(self, position: Position) -> dict[str, Any]:
        """Return a position as built-in types that also identify this order."""
        return vars(self) | position._asdict() | {"carried": list(position.carried)}

    def from_state(self, state: Mapping[str, Any]) -> Position:
        """Read the result of `to_state`; raise `ConfigError` for another order."""
        incomplete = ConfigError(
            "the sampler's state is incomplete: load it as it was returned"
        )
        try:
            differing = [key for key, own in vars(self).items() if state[key] != own]
            carried = tuple(map(int, state["carried"]))
            position = Position(int(state["epoch"]), int(state["offset"]), carried)
        except (KeyError, TypeError, ValueError):
            raise incomplete from None
        for key in differing:
            raise ConfigError(
                f"the sampler's state was saved with {key} {state[key]!r:.40}, but is "
                f"loaded with {key} {vars(self)[key]}: use the same data set and seed, "
                'or delete state["sampler"] to begin a new epoch'
            )
        if min(*position[:2], *carried) < 0 or max((0, *carried)) >= self.samples:
            raise incomplete
        return position


@dataclass(frozen=True)
class Batching:
    """The way in which an epoch is cut into batches, each for one step.

    Attributes
    ----------
    kept : int
        Number of samples in an epoch, which ``drop_last`` may have reduced.
    batch_size : int
        Mean number of samples in one forward pass of one rank.
    passes : int
        Forward passes in a step.
    ranks : int
        Number of ranks that divide a batch.
    least : int
        Number of batches that an epoch should at least have.
    min_batch_size : int
        Fewest samples in one forward pass of one rank.
    extra : int
        Further samples in a forward pass of all ranks, if the mean is not whole.
    """

    order: DataOrder
    kept: int
    batch_size: int
    passes: int
    ranks: int
    least: int = 1
    min_batch_size: int = 1
    extra: int = 0

    @property
    def pass_size(self) -> int:
        """Number of samples in one forward pass of all ranks together."""
        return self.batch_size * self.ranks + self.extra

    @cached_property
    def batches(self) -> int:
        """Number of batches in a whole epoch."""
        return len(self.bounds(self.kept)) - 1

    def bounds(self, samples: int) -> np.ndarray:
        """Return the first place of each batch, followed by `samples`.

        A remainder too small to give each forward pass its samples takes some from the
        previous batch, or else joins that batch.
        """
        smallest = self.min_batch_size * self.passes * self.ranks
        size = self.pass_size * self.passes
        bounds = np.append(np.arange(0, samples, size), samples)
        if len(bounds) <= self.least and samples >= self.least * smallest:
            return np.arange(self.least + 1) * samples // self.least
        if len(bounds) > 2 and samples - bounds[-2] < smallest:
            if samples - bounds[-3] < 2 * smallest:
                return np.delete(bounds, -2)
            bounds[-2] = samples - smallest
        return bounds


class EpochPlan:
    """The numbered batches that are left of an epoch; the same on all ranks.

    `index` counts the earlier passes of a block, where ranks may be in different ones.
    """

    def __init__(self, batching: Batching, start: Position, index: int = 0) -> None:
        self._batching, self.start, self.index = batching, start, index
        rest = batching.order.indices(start.epoch)[start.offset : batching.kept]
        self._indices = np.concatenate([np.array(start.carried, np.int64), rest])
        self._bounds = batching.bounds(len(self._indices))

    def __len__(self) -> int:
        return len(self._bounds) - 1

    def batch(self, number: int) -> list[int]:
        """Return the indices of a batch."""
        start, stop = self._bounds[number : number + 2]
        return list(self._indices[start:stop].tolist())

    def draw(self, number: int, shares: Sequence[int], rank: int) -> Draw:
        """Return the part of a batch that `shares` give to `rank`."""
        batch, passes = self.batch(number), self._batching.passes
        start, stop = [0, *accumulate(shares)][rank : rank + 2]
        cuts = [
            stop - (stop - start) * left // passes for left in range(passes, -1, -1)
        ]
        # Only the end of an epoch that resumes on more ranks can be too short for all.
        stand_in = batch[: self._batching.min_batch_size]
        batches = [batch[a:b] or stand_in for a, b in pairwise(cuts)]
        weight = shares[rank] * len(shares) / len(batch)
        return Draw(self, number, batches, tuple(shares), weight)

    def position(self, number: int, carried: Iterable[int] = ()) -> Position:
        """Return the position before batch `number`, with further `carried` samples."""
        start, used = self.start, int(self._bounds[min(number, len(self))])
        offset = start.offset + max(0, used - len(start.carried))
        carried = (*carried, *start.carried[used:])
        if offset >= self._batching.kept and not carried:
            return Position(start.epoch + 1)
        return Position(start.epoch, offset, carried)


def equal_shares(total: int, ranks: int) -> tuple[int, ...]:
    """Divide `total` samples equally; the first ranks get the remainder."""
    return tuple((total + ranks - 1 - rank) // ranks for rank in range(ranks))

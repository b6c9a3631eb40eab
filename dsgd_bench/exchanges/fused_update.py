"""The optimizer's step, fused with the arithmetic of a gossip exchange."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Protocol, runtime_checkable

from dsgd_bench.arrays import Array, SgdRule, finish
from dsgd_bench.arrays.gossip_step import SgdStep, gossip_step
from dsgd_bench.arrays.updates import ScratchPair
from dsgd_bench.arrays.vectors import GossipRule
from dsgd_bench.fabric.base import Fabric

PLAIN_STREAMS = 4
"""Streams without momentum and message: x and g are read, and x and z are written."""


@runtime_checkable
class _Fusable(Protocol):
    sgd_rule: SgdRule | None


def create_fused_update(
    fabric: Fabric, optimizer: object, like: Array
) -> "FusedUpdate | None":
    """Return the fused step, or None unless `optimizer` is built-in, unclipped SGD."""
    if not isinstance(optimizer, _Fusable) or optimizer.sgd_rule is None:
        return None
    return FusedUpdate(fabric, optimizer, like)


class FusedUpdate:
    """A timed `gossip_step` with an optimizer's rule, for models like `like`."""

    def __init__(self, fabric: Fabric, optimizer: Any, like: Array) -> None:
        self._ledger, self._optimizer = fabric.ledger, optimizer
        self._scratch = ScratchPair.like(like)

    def __call__(
        self,
        vectors: tuple[Array, Array, Array],
        arrived: Array | None = None,
        weight: float = 1.0,
        kept: float = 1.0,
    ) -> None:
        """Take the step on the training thread; see `gossip_step`."""
        u, rule = self._optimizer.velocity, self._optimizer.sgd_rule
        streams = PLAIN_STREAMS + 2 * (u is not None) + (arrived is not None)
        with self._ledger.streaming(streams):
            gossip_step(
                vectors, u, arrived, GossipRule(rule, weight, kept), self._scratch
            )
            finish(vectors[0])

    @contextmanager
    def stepping(self, x: Array, g: Array, more_streams: int = 0) -> Iterator[SgdStep]:
        """Time a block that takes the yielded step with another fused kernel."""
        u, rule = self._optimizer.velocity, self._optimizer.sgd_rule
        with self._ledger.streaming(PLAIN_STREAMS + 2 * (u is not None) + more_streams):
            yield SgdStep(x, g, u, rule, self._scratch)

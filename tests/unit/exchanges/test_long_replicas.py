"""Pipelined averaging of multi-block models: correct results and a saturated link."""

from collections.abc import Callable
from functools import partial

import numpy as np
import pytest

from dsgd_bench.arrays import BLOCK_BYTES, Array
from dsgd_bench.exchanges.accelerated_replicas import AcceleratedReplicas
from dsgd_bench.exchanges.lock_free_replicas import LockFreeReplicas
from dsgd_bench.exchanges.quantized_replicas import QuantizedReplicas
from dsgd_bench.exchanges.replicas import Replicas
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.fabric.virtual.network import Interconnect
from dsgd_bench.fabric.virtual.timed_window import TimedVectorWindow
from dsgd_bench.spec.network import LinkSpec, NetworkSpec
from tests.support.worlds import Ranks

LOCKED_VARIANTS: dict[str, Callable[..., Replicas | LockFreeReplicas]] = {
    "plain": Replicas,
    "accelerated": partial(AcceleratedReplicas, kappa=0.3, alpha=0.8),
    "int8": partial(QuantizedReplicas, word="int8", theta=1.0),
    "whole": partial(QuantizedReplicas, word="whole", theta=1.0),
}
VARIANTS = LOCKED_VARIANTS | {"lock-free": LockFreeReplicas}

BLOCK_LENGTH = BLOCK_BYTES // 4
"""Number of float32 elements per block."""


def descend(x: Array, g: Array) -> None:
    x -= g


@pytest.mark.parametrize("kind", VARIANTS)
def test_every_block_of_a_long_model_ends_as_a_short_model_does(
    world: Ranks, kind: str
) -> None:
    period, length = 101, 17 * BLOCK_LENGTH + 5  # no two blocks are alike

    def averaged(fabric: Fabric, length: int) -> Array:
        random = np.random.default_rng(fabric.rank)
        x, g = (np.resize(v / 4, length) for v in random.random((2, period), "f4"))
        with VARIANTS[kind](fabric, x, descend) as replicas:
            for turn in range(3):
                if turn % 2 == fabric.rank:
                    replicas.average_with(1 - fabric.rank)
                    replicas.apply(g, out=x)
                fabric.barrier()
        return x

    def work(fabric: Fabric) -> float:
        short, long = averaged(fabric, period), averaged(fabric, length)
        return float(np.abs(long - np.resize(short, length)).max())

    assert max(world.together(2, work)) < 1e-6


def averaging_seconds(kind: str, link: LinkSpec, blocks: int) -> float:
    """Return the virtual time of one averaging over an in-order link."""

    def work(fabric: Fabric) -> float:
        with VARIANTS[kind](
            fabric, np.zeros(blocks * BLOCK_LENGTH, "f4"), descend
        ) as replicas:
            started = fabric.now()
            replicas.average_with(None if fabric.rank else 1)
            return fabric.now() - started

    network = Interconnect(NetworkSpec(far=link, model="ports"), 2)
    return float(World(2, network).run(work)[0])


@pytest.mark.parametrize("kind", LOCKED_VARIANTS)
def test_blocks_under_way_take_what_the_simulator_charges_for_an_exchange(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A round trip takes as long as a block, so stop-and-wait would double the time."""
    link = LinkSpec(latency=5e-4, rate=8e3 * BLOCK_BYTES)
    modeled = averaging_seconds(kind, link, 64)
    monkeypatch.setattr(TimedVectorWindow, "within_reach", lambda *_: None)
    assert averaging_seconds(kind, link, 64) == pytest.approx(modeled, rel=0.1)


def test_without_locks_a_difference_leaves_while_the_next_block_comes() -> None:
    link = LinkSpec(latency=1e-6, rate=8e3 * BLOCK_BYTES)
    assert averaging_seconds("lock-free", link, 64) == pytest.approx(64e-3, rel=0.1)

"""The base class of fabric wrappers."""

import numpy as np

from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.fabric.wrapped import WrappedFabric


def test_wrapper_has_every_member_of_the_protocol():
    members = {*vars(Fabric), *Fabric.__annotations__}
    [wrapper] = World(1).run(WrappedFabric)
    assert not [
        name for name in members if name[0] != "_" and not hasattr(wrapper, name)
    ]


def test_collectives_and_timers_are_delegated():
    def work(fabric):
        wrapper, x = WrappedFabric(fabric), np.full(1, float(fabric.rank))
        wrapper.average(x)
        assert wrapper.ledger is fabric.ledger
        return x.item(), wrapper.gather(wrapper.rank)

    assert World(2).run(work) == [(0.5, [0, 1])] * 2

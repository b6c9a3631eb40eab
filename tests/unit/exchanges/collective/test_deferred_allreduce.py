"""All-reduces that complete several steps after they start."""

import numpy as np
import pytest

from dsgd_bench.exchanges.collective.deferred_allreduce import DeferredAllReduce
from dsgd_bench.fabric.virtual.fabric import AdversarialNetwork, World


@pytest.mark.parametrize(("late", "seconds"), [(True, 2.0), (False, 3.0)])
def test_only_late_all_reduce_overlaps_with_computation(late, seconds):
    def work(fabric):
        x, part = np.full(3, float(fabric.rank)), slice(0, 2)
        with DeferredAllReduce(fabric, x, late=late) as all_reduce:
            all_reduce.begin(part)
            fabric.pause(2.0)
            all_reduce.finish(part)
        assert x.tolist() == [0.5, 0.5, fabric.rank]
        return fabric.now()

    times = World(2, AdversarialNetwork(latency=1.0)).run(work)
    assert times == pytest.approx([seconds] * 2)


def test_close_completes_pending_all_reduces():
    def work(fabric):
        x = np.full(1, float(fabric.rank))
        with DeferredAllReduce(fabric, x, late=True) as all_reduce:
            all_reduce.begin(slice(0, 1))
        return x.item()

    assert World(2).run(work) == [0.5, 0.5]

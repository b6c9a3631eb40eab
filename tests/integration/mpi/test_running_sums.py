"""DASGD's running sums under concurrent reads and writes of real ranks."""

from functools import partial

import numpy as np
import pytest
from mpi4py import MPI

from dsgd_bench.arrays import SgdRule
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.sums.running_sums import (
    MAX_TOTAL_BYTES,
    RunningSums,
    suits_running_sums,
)
from dsgd_bench.fabric.mpi.shared_memory_fabric import create_host_fabric
from tests.support.worlds import MpiRanks

pytestmark = pytest.mark.mpi(min_size=2)

UPDATES, RESUMED_AT = 500, 7


@pytest.mark.parametrize(("every", "is_fused"), [(1, True), (3, True), (3, False)])
def test_every_update_reaches_every_replica_exactly_once(every, is_fused):
    """Every gradient adds 1, so each element counts the gradients that it holds."""
    size = MPI.COMM_WORLD.size

    def work(fabric):
        mpi = getattr(fabric, "_fabric", fabric)
        if mpi.node_ranks < size:
            pytest.skip("running sums need all ranks on one node")
        shared = create_host_fabric(mpi, "shared", 0)
        x = np.full(2001, size * RESUMED_AT, np.float32)
        assert suits_running_sums(shared, x)
        assert not suits_running_sums(mpi, x)
        assert not suits_running_sums(shared, np.zeros(MAX_TOTAL_BYTES // 8))
        g, is_counted = np.ones_like(x), True
        with RunningSums(shared, x, CheckpointState(step=RESUMED_AT)) as sums:
            for step in range(UPDATES):
                held = x.min()
                if is_fused:
                    sums.step(g, None, SgdRule(lr=-1.0, momentum=0.0))
                else:
                    sums.apply(partial(np.add, g, out=x))
                is_counted &= size * RESUMED_AT + step <= shared.ledger.included <= held
                if sums.unsent >= every:
                    sums.spread()
        shared.close()
        return set(x.tolist()), shared.ledger.delivered, is_counted

    steps = RESUMED_AT + UPDATES
    assert MpiRanks().together(size, work) == [({size * steps}, steps, True)] * size

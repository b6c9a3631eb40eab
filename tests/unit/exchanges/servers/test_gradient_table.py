"""The table of per-worker mean gradients."""

import numpy as np

from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.servers.gradient_table import GradientTable


def test_workers_have_equal_weight_regardless_of_gradient_count():
    table = GradientTable(np.zeros(1), 2, CheckpointState())
    table.add(np.array([1.0]), 0)
    table.add(np.array([3.0]), 0)
    assert (table.full, table.mean.item()) == (False, 1.0)
    table.add(np.array([10.0]), 1)
    assert (table.full, table.mean.item()) == (True, 6.0)
    table.clear()
    assert (table.full, table.mean.item()) == (False, 0.0)

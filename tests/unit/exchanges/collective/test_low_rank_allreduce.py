"""Low-rank all-reduce."""

import numpy as np

from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.collective.low_rank_allreduce import LowRankAllReduce
from dsgd_bench.fabric.virtual.fabric import World


def test_rank_one_matrix_and_bias_are_averaged_exactly():
    matrix = np.outer([1.0, 2.0, 3.0], [1.0, -1.0, 2.0, 0.5])
    vector = np.append(matrix, [7.0, 8.0])

    def work(fabric):
        x = (1 + 2 * fabric.rank) * vector
        LowRankAllReduce(fabric, x, 1, CheckpointState(), [(3, 4), (2,)]).average(x)
        return x, fabric.ledger.traffic.bytes_out

    for x, bytes_out in World(2).run(work):
        np.testing.assert_allclose(x, 2 * vector)
        assert bytes_out == 8 * (3 + 4 + 2)  # P, Q and the bias

"""Compressed all-reduce with error feedback."""

import numpy as np
import pytest

from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.collective.compressed_allreduce import CompressedAllReduce
from dsgd_bench.fabric.virtual.fabric import World


@pytest.mark.parametrize(
    ("feedback", "second"), [(False, [0, 2, 0, 2]), (True, [0, 4, 0, 4])]
)
def test_error_feedback_sends_dropped_elements_later(feedback, second):
    def work(fabric):
        vectors = np.full((2, 4), 1.0 + 2 * fabric.rank)
        all_reduce = CompressedAllReduce(
            fabric,
            vectors[0],
            "stride",
            0.5,
            feedback=feedback,
            state=CheckpointState(),
        )
        for x in vectors:
            all_reduce.average(x)
        return vectors.tolist()

    assert World(2).run(work) == [[[2, 0, 2, 0], second]] * 2

"""The network builder."""

import numpy as np

from dsgd_bench.arrays import HOST
from dsgd_bench.problems.layers import NetworkBuilder


def test_layer_slices_are_contiguous() -> None:
    builder = NetworkBuilder(1, HOST, np.dtype(np.float32))
    parts = [builder.part((3,)), builder.part(), builder.part((2, 2), (1,))]
    assert [(part.start, part.stop) for part in parts] == [(0, 3), (3, 3), (3, 8)]
    assert builder.dimension == 8
    assert builder.shapes == [(3,), (2, 2), (1,)]

"""Base-(k+1) graphs, which average exactly in finite time."""

from math import log

import numpy as np
import pytest

from dsgd_bench import graphs


@pytest.mark.parametrize("peers", [1, 2, 3, 5])
def test_one_period_averages_any_number_of_ranks(peers: int) -> None:
    """The number of steps and the peers per step stay within the paper's bounds."""
    for size in range(2, 41):
        graph = graphs.make(f"one-peer-exact:{peers}", size)
        product = np.eye(size)
        for step in range(graph.period):
            product = graph.weights(step) @ product
        # rounding error of a few products of numbers below one
        np.testing.assert_allclose(product, 1 / size, rtol=0, atol=1e-14)
        assert graph.period <= 2 * log(size, peers + 1) + 2
        assert (
            max(len(neighbors) for phase in graph.phases for neighbors in phase)
            <= peers
        )

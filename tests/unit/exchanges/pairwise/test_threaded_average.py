"""Averaging on several cores."""

from contextlib import closing

import numpy as np
import pytest

from dsgd_bench.exchanges.pairwise import threaded_average


@pytest.mark.parametrize("cores", [1, 3, 64])
def test_every_element_is_averaged_once(cores, monkeypatch):
    monkeypatch.setattr(threaded_average, "MIN_THREAD_BYTES", 16)
    monkeypatch.setattr(
        threaded_average.placement, "allowed_cpus", lambda: range(cores)
    )
    with closing(threaded_average.ThreadedAverage()) as average:
        for length in 1, 5, 101:
            x, y = np.arange(float(length)), np.ones(length)
            average(x, y)
            np.testing.assert_array_equal(y, (x + 1) / 2)

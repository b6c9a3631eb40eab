"""Delay compensation, checked against its formula."""

import numpy as np
import pytest

from dsgd_bench.exchanges.servers.delay_compensation import DelayCompensation


@pytest.mark.parametrize(
    ("kind", "effective_lambda"),
    [("none", 0.0), ("constant", 0.5), ("adaptive", 0.5 / np.sqrt(0.25 * 4 + 1e-7))],
)
def test_gradient_is_extrapolated_to_current_model(kind, effective_lambda):
    g = np.array([2.0])
    DelayCompensation(g, kind, 0.5, 0.75)(g, np.array([4.0]), np.array([1.0]))
    assert g.item() == pytest.approx(2 + effective_lambda * 4 * 3, rel=1e-12)

"""Lower bounds on the step time, compared with their formulas for equal links."""

import numpy as np
import pytest

from dsgd_bench.algorithms import ALGORITHMS, bounds
from dsgd_bench.algorithms.facts import BoundInputs
from dsgd_bench.host.links import HostLinks

RANKS = 4
T, M_OVER_B = 0.1, 1.0
"""Gradient time, and transfer time of one model, in seconds."""


@pytest.mark.parametrize(
    ("name", "seconds"),
    [
        ("allreduce", T + 2 * 3 / 4 * M_OVER_B),
        ("allreduce-bucketed", 2 * 3 / 4 * M_OVER_B),
        ("localsgd", T + 2 * 3 / 4 * M_OVER_B / 8),
        ("dpsgd-atc", T + 2 * M_OVER_B),
        ("ssgd", T + (3 + 1) * M_OVER_B),
        ("asgd", 3 * M_OVER_B),
        ("adpsgd", 2 * M_OVER_B),
        ("independent", T),
    ],
)
def test_bound_matches_formula(name, seconds):
    entry = ALGORITHMS[name]
    setup = entry.setup({}, RANKS)
    links = HostLinks(tuple("abcd"), 8e6, {})
    inputs = BoundInputs(setup, np.full(setup.workers, T), 1e6, "float32", links)
    assert entry.bound(inputs).seconds == pytest.approx(seconds)


def test_shared_resource_limits_throughput():
    rates = np.array([10.0, 10.0])
    assert bounds.contended_step_time(rates, np.zeros((1, 2))) == pytest.approx(0.1)
    assert bounds.contended_step_time(rates, np.ones((1, 2))) == pytest.approx(2.0)

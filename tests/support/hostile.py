"""Adversarial schedules: seeds of the simulated network, most of them marked slow."""

import pytest

SCHEDULES = 1000
"""Number of schedules per test; each seeds a network that stretches every delay."""

hostile = pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(range(SCHEDULES // 4), id="first"),
        pytest.param(
            range(SCHEDULES // 4, SCHEDULES), id="others", marks=pytest.mark.slow
        ),
    ],
)
"""Run a test on the first quarter of the seeds, and on the rest as a slow test."""

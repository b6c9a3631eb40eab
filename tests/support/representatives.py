"""The algorithms that stand for all others in tests of the harness.

Tests of an algorithm's own rule or state, such as resuming, run on every algorithm.
"""

import pytest

from tests.selection import CORE_ALGORITHMS

REPRESENTATIVES = (
    *CORE_ALGORITHMS,
    "adpsgd-bipartite",
    "allreduce-balanced",
    "allreduce-compressed",
    "choco",
    "dpsgd",
    "eamsgd",
    "independent",
    "powersgd",
    "qgm",
    "rennala",
    "ssgd",
)
"""Add an algorithm if it reaches a branch of the harness that none of these reaches."""

for_each_representative = pytest.mark.parametrize("kind", REPRESENTATIVES)

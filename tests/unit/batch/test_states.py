"""Job states that are common to all batch systems."""

import pytest

from dsgd_bench.batch import states


@pytest.mark.parametrize(
    ("state", "active", "unknown"),
    [
        (states.RUNNING, True, False),
        (states.PENDING, True, False),
        ("may come back (preempted)", True, False),
        (states.UNCONFIRMED, True, True),
        ("may be alive (on node7)", True, True),
        (states.GONE, False, False),
        ("completed", False, False),
    ],
)
def test_classifies_states(state, active, unknown):
    assert states.is_active(state) is active
    assert states.is_unknown(state) is unknown

"""Job states that are common to all batch systems.

An ended job has a system-specific state, such as ``completed`` or ``timeout``.
"""

RUNNING, PENDING = "running", "pending"

GONE = "gone"
"""State of a job that its batch system no longer has any record of."""

UNCONFIRMED = "may be queued"
"""State of a job whose submission was never confirmed."""

MAY_REQUEUE, UNRECOGNIZED = "may come back", "may be alive"
"""States that are followed by the batch system's own words, in parentheses."""


def is_active(state: str) -> bool:
    """Return whether a job in this state may still run its trials."""
    return state.startswith((RUNNING, PENDING, MAY_REQUEUE)) or is_unknown(state)


def is_unknown(state: str) -> bool:
    """Return whether this state means that the job's actual state is unknown."""
    return state.startswith((UNCONFIRMED, UNRECOGNIZED))

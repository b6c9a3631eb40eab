"""The queues of RMA transfers at slow ports, which all ranks share through a window."""

from dsgd_bench.fabric.base import Fabric

OUT, IN = 0, 1
"""The directions of a rank's ports, and the indices of their words."""

TICKS_PER_SECOND = 1e9


class PortQueues:
    """The time until which each port is busy; construction and `free` are collective.

    The target of an RMA operation takes no part in it, so the origin must queue the
    transfer at the target's port. The words hold times on rank 0's clock.
    """

    def __init__(self, fabric: Fabric) -> None:
        self._words = fabric.words(2)
        self._offset = fabric.offsets[fabric.rank]
        self._last_seen: dict[tuple[int, int], int] = {}

    def reserve(self, rank: int, direction: int, start: float, seconds: float) -> float:
        """Occupy a port for `seconds`, no earlier than `start`; return the end time."""
        earliest = round((start - self._offset) * TICKS_PER_SECOND)
        duration = round(seconds * TICKS_PER_SECOND)
        expected = self._last_seen.get((rank, direction), 0)
        while True:
            end = max(earliest, expected) + duration
            found = self._words.compare_and_swap(expected, end, rank, direction)
            if found == expected:
                break
            expected = found
        self._last_seen[rank, direction] = end
        return end / TICKS_PER_SECOND + self._offset

    def free(self) -> None:
        """Free the window."""
        self._words.free()

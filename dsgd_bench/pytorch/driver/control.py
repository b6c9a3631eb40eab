"""Control words of a training loop: step counts, and a server's learning rates."""

from collections.abc import Sequence
from typing import Any

import numpy as np

from dsgd_bench.fabric.base import Fabric

STEPS, PAUSES, ALL_PAUSES, UNEVEN = 0, 1, 2, 3

RATE_SLOTS = 4
"""Steps whose learning rates a server keeps; more than a synchronous worker's lead."""


class StepCounts:
    """Detects uneven step counts without communicating in a step.

    Each worker counts its steps in its own window. A worker that pauses watches the
    next one until that has paused too. If the counts differ, some worker with the
    lowest count is followed by one with a higher count, and sees it.

    Parameters
    ----------
    fabric : Fabric
        This rank's fabric; the constructor is collective.
    workers : int
        Number of ranks that take steps.

    Attributes
    ----------
    next_rank : int
        The worker that this rank watches.
    """

    def __init__(self, fabric: Fabric, workers: int) -> None:
        self._fabric, self._words = fabric, fabric.words(4)
        self._workers = workers
        self.next_rank = (fabric.rank + 1) % workers
        self._steps = self._pauses = 0
        self._are_uneven = False

    def compare_start(self, algorithm_steps: int) -> None:
        """Note whether the ranks start or resume from different steps; collective."""
        starts = self._fabric.gather((self._steps, algorithm_steps))
        self._are_uneven = len(set(starts)) > 1

    def are_uneven(self) -> bool:
        """Return whether any paused worker has seen that the step counts differ."""
        if not self._are_uneven:
            if self.is_next_ahead():
                self._words.add(1, 0, UNEVEN)
            self._are_uneven = self._words.read(0, UNEVEN) > 0
        return self._are_uneven

    def count_step(self) -> None:
        """Count a step, before anything in it can block."""
        self._steps = self._words.add(1, self._fabric.rank, STEPS) + 1

    def count_pause(self) -> None:
        """Announce that this rank takes no step until all ranks have paused."""
        self._pauses = self._words.add(1, self._fabric.rank, PAUSES) + 1
        self._words.add(1, 0, ALL_PAUSES)

    def have_all_paused(self) -> bool:
        """Return whether all workers have reached this rank's pause."""
        return self._words.read(0, ALL_PAUSES) >= self._pauses * self._workers

    def is_next_ahead(self) -> bool:
        """Return whether the next worker has begun more steps than this one."""
        return self._words.read(self.next_rank, STEPS) > self._steps

    def has_next_paused(self) -> bool:
        """Return whether the next worker has reached this rank's last pause."""
        return self._words.read(self.next_rank, PAUSES) >= self._pauses

    def is_next_waiting(self) -> bool:
        """Return whether the next worker is in a pause that this rank is not in."""
        return self._words.read(self.next_rank, PAUSES) > self._pauses

    def close(self) -> None:
        """Free the window; collective."""
        self._words.free()


class ServerRates:
    """Passes rank 0's learning rates to the server, which runs no scheduler.

    Parameters
    ----------
    fabric : Fabric
        This rank's fabric, whose last rank is the server; the constructor is
        collective.
    """

    def __init__(self, fabric: Fabric, groups: int) -> None:
        self._fabric, self._groups = fabric, groups
        self._words = fabric.words(RATE_SLOTS * groups)

    def publish(self, groups: Sequence[dict[str, Any]], step: int) -> None:
        """On rank 0, store the learning rates of a `step` on the server."""
        if self._fabric.rank == 0:
            server = self._fabric.size - 1
            rates = np.array([float(group["lr"]) for group in groups])
            self._words.put(rates.view(np.int64), server, self._slot(step))
            self._words.flush(server)

    def apply(self, groups: Sequence[dict[str, Any]], step: int) -> None:
        """On the server, set the learning rates of `groups` to those of a `step`."""
        self._words.sync()
        rates = self._words.memory[self._slot(step)].view(np.float64)
        for group, rate in zip(groups, rates.tolist(), strict=True):
            group["lr"] = rate

    def _slot(self, step: int) -> slice:
        start = step % RATE_SLOTS * self._groups
        return slice(start, start + self._groups)

    def close(self) -> None:
        """Free the window; collective."""
        self._words.free()

"""A workaround for a deadlock in Open MPI's one-sided component ``osc/rdma``.

The component releases the target's lock in the callback that completes an atomic
operation. The release needs room in the window's scratch buffer, and a full buffer is
reused only after all operations in it have completed. None can complete during the
callback, so the rank hangs if another atomic operation is then in flight.
"""

import threading
from collections.abc import Callable
from typing import Any

from mpi4py import MPI


def _completed_alone(operation: Callable[..., Any], rank_position: int) -> Any:
    """Return a method that runs and flushes `operation` under the window's mutex."""

    def method(win: "SerializedWin", *arguments: Any) -> Any:
        with win.mutex:
            result = operation(win, *arguments)
            win.Flush(arguments[rank_position])
        return result

    return method


class SerializedWin(MPI.Win):
    """A window on which this rank has at most one atomic operation in flight.

    It takes over the handle of `win`. The operations take positional arguments only.
    """

    def __init__(self, win: MPI.Win) -> None:  # noqa: ARG002 (`__new__` uses it)
        self.mutex = threading.Lock()

    Accumulate = _completed_alone(MPI.Win.Accumulate, 1)
    Raccumulate = _completed_alone(MPI.Win.Raccumulate, 1)
    Get_accumulate = _completed_alone(MPI.Win.Get_accumulate, 2)
    Rget_accumulate = _completed_alone(MPI.Win.Rget_accumulate, 2)
    Fetch_and_op = _completed_alone(MPI.Win.Fetch_and_op, 2)
    Compare_and_swap = _completed_alone(MPI.Win.Compare_and_swap, 3)

"""Set-up of an exchange's RMA connections, before the clock starts.

MPI libraries connect two ranks at their first transfer. Open MPI's ``osc/ucx`` does so
for each window and each thread, so the connections of a warm-up end with it. They cost
queue pairs and pinned memory, so an exchange names only those that it will use.
"""

from collections.abc import Sequence

from dsgd_bench.exchanges.communication_thread import CommunicationThread
from dsgd_bench.fabric.base import Window


def connect_windows(
    windows: Sequence[Window],
    ranks: Sequence[int],
    thread: CommunicationThread | None = None,
) -> None:
    """Connect this thread, or an idle `thread`, to the `windows` of `ranks`.

    Only MPI windows that span several nodes, or that are large and in shared memory,
    have anything to connect.
    """
    for window in windows:
        if (connect := getattr(window, "connect", None)) is None:
            continue
        if thread is None:
            connect(ranks)
        else:
            thread.begin(lambda _: connect(ranks))
            thread.join()

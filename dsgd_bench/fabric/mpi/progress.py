"""A non-blocking call that drives the MPI library's progress engine."""

from collections.abc import Callable
from functools import cache, partial

from mpi4py import MPI


def progress_function(comm: MPI.Intracomm) -> Callable[[], object]:
    """Return a thread-safe function that advances all communication of this rank.

    A probe of `comm` does that, except in Open MPI over UCX, where only every hundredth
    probe advances RMA and non-blocking collectives. Every query of an incomplete
    request does.
    """
    if MPI.get_vendor()[0] == "Open MPI":
        return _incomplete_request().Get_status
    return partial(comm.Iprobe, MPI.ANY_SOURCE, MPI.ANY_TAG)


@cache
def _incomplete_request() -> MPI.Request:
    return MPI.Grequest.Start()

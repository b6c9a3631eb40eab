"""One rank of an MPI communicator: its number, which ranks are near, how it waits.

Where ranks share cores a waiting rank gives its core away, because spinning ranks keep
the one that they wait for from running.
"""

import ctypes
import os
import time
from collections.abc import Callable

from mpi4py import MPI

from dsgd_bench.fabric.ledger import monotonic
from dsgd_bench.host import cgroups, environment, identity, placement

YIELD_SECONDS = 5e-3
"""Seconds that a waiting rank on a shared core polls its request, yielding the core
after each poll: a rank that wakes meanwhile runs at once."""

POLL_SECONDS, LONGEST_POLL_SECONDS = 0.2e-3, 20e-3
"""Least and most seconds between two polls after that: then some rank is slow, and
cores are needed.

Both `YIELD_SECONDS` and the least were measured with 16 ranks on 2 cores, 20 ms apart:
against spinning in the library, or sleeping from the start, the mean step was 1 to 4 ms
shorter.
"""

POLL_SHARE = 0.01
"""Share of the time already waited that passes until the next poll.

Ranks that poll at the least interval all the time take cores from the one that they
wait for: with 16 on 2 cores it worked half as fast. With a share of 0.02 or 0.05 it is
hardly faster than with this one, and a barrier ends later by 10 % of the wait and more:
it has several rounds, and each waits for a poll.
"""

PROGRESS_DELAY_SECONDS = 1e-3
"""Seconds that a rank of a single-node job polls shared memory before it also enters
MPI. Most libraries need no progress within a node, so short waits avoid the call."""


class Communicator:
    """What windows and messages need of a rank; `MpiFabric` is one with accounts.

    Parameters
    ----------
    comm : MPI.Intracomm
        Ranks that take part; duplicated, so nothing else can interfere.

    Attributes
    ----------
    comm : MPI.Intracomm
        The duplicate.
    rank, size : int
        The number of this rank, from 0, and how many there are.
    near : frozenset of int
        Ranks whose windows are plain memory for this one, itself among them.
    node_ranks : int
        Ranks of this node.
    node_cores : float
        Cores that the ranks of this machine may use together.
    crowded : bool
        Whether some of them share a core.
    beats : int
        Meetings that ended: a sign of life for the watchdog.
    """

    def __init__(self, comm: MPI.Intracomm) -> None:
        self.now = monotonic
        # the library's collectives would spin while others still import
        self._poll(comm.Ibarrier().Test)
        self.comm = comm.Dup()
        self.rank, self.size = self.comm.rank, self.comm.size
        self.beats = 0
        self.node_cores, self.crowded = self._cores()
        node = self.comm.Split_type(MPI.COMM_TYPE_SHARED)
        self.near = self._near(node)
        self.node_ranks = node.size
        node.Free()

    @property
    def library(self) -> str:
        """Name and version of the MPI library, as it gives them."""
        return MPI.Get_library_version().partition("\n")[0].strip("\0 ")

    def claims_gpu(self) -> bool:
        """Return whether the library claims that it takes vectors on a GPU.

        By the standard's list of kinds of memory (MPI 4.1), or the older question that
        MPICH and Open MPI answer, asked of the very file that is loaded.
        """
        if "cuda" in (self.comm.Get_info().get("mpi_memory_alloc_kinds") or ""):
            return True
        path = environment.libmpi()
        library = ctypes.CDLL(path) if path else None
        ask = getattr(library, "MPIX_Query_cuda_support", lambda: 0)
        return bool(ask())

    def _cores(self) -> tuple[float, bool]:
        """Return how many cores this machine's ranks have, and whether some share one.

        A machine is a running kernel: containers on one have names of their own.
        """
        own = identity.kernel(), placement.cpus(), cgroups.quotas()
        here = [one for one in self.comm.allgather(own) if one[0] == own[0]]
        allowed, quotas = [one[1] for one in here], [one[2] for one in here]
        shared = placement.crowded(allowed, quotas=quotas)
        emulated = placement.SHARED_CORES in os.environ
        return placement.usable(allowed, quotas), bool(shared) or emulated

    def _near(self, node: MPI.Comm) -> frozenset[int]:
        """Return the ranks whose windows are plain memory here: those of this node.

        All of them for Intel MPI, whose one-sided requests fail tests of mpi4py.
        """
        if "Intel" in self.library:
            return frozenset(range(self.size))
        numbers = list(range(node.size))
        return frozenset(
            MPI.Group.Translate_ranks(node.group, numbers, self.comm.group)
        )

    def pause(self, seconds: float) -> None:
        """Sleep; with 0, only let another rank or thread have the core."""
        time.sleep(seconds)

    def barrier(self) -> None:
        """Wait for all ranks; for the harness only."""
        self.wait(self.comm.Ibarrier())

    def wait(self, request: MPI.Request, status: MPI.Status | None = None) -> None:
        """Wait for `request`, sleeping between polls where ranks share cores."""
        if not self.crowded:
            request.Wait(status)
        else:
            self._poll(lambda: request.Test(status))
        self.beats += 1

    def until(self, done: Callable[[], bool]) -> None:
        """Wait until ``done()``, which others bring about by storing to memory.

        With a core of its own a rank never sleeps, as in `wait`: it would notice late.

        The awaited rank may be flushing a one-sided operation on this one, which MPI
        need not complete until the target enters the library. So the wait drives MPI
        progress: from the start with several nodes, after `PROGRESS_DELAY_SECONDS` on
        a single node.
        """
        delay = PROGRESS_DELAY_SECONDS if self.node_ranks == self.size else 0.0
        progress_from = self.now() + delay

        def poll() -> bool:
            if done():
                return True
            if self.now() >= progress_from:
                self.comm.Iprobe(MPI.ANY_SOURCE, MPI.ANY_TAG)
            return False

        if self.crowded:
            self._poll(poll)
        else:
            while not poll():
                os.sched_yield()  # helper threads of this rank may run
        self.beats += 1

    def next_source(self, comm: MPI.Intracomm) -> int:
        """Wait until a message is there to be received; return the rank that sent it.

        A receive from any source would do, but MPICH 5.0.2 over UCX and TCP loses it.
        """
        status = MPI.Status()
        if not self.crowded:
            comm.Probe(MPI.ANY_SOURCE, MPI.ANY_TAG, status)
        else:
            self._poll(lambda: comm.Iprobe(MPI.ANY_SOURCE, MPI.ANY_TAG, status))
        self.beats += 1
        return status.source

    def _poll(self, done: Callable[[], bool]) -> None:
        """Poll until it is done: yield the core at first, then sleep ever longer."""
        began = self.now()
        while not done():
            waited = self.now() - began
            if waited < YIELD_SECONDS:
                os.sched_yield()
            else:
                self.pause(poll_interval(waited))


def poll_interval(waited: float) -> float:
    """Return the seconds until the next poll of a rank that has `waited` so long."""
    return min(max(POLL_SECONDS, POLL_SHARE * waited), LONGEST_POLL_SECONDS)

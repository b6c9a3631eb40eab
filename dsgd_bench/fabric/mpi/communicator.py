"""MPI communicator wrapper with node locality and oversubscription-aware waiting.

On oversubscribed cores a waiting rank yields the CPU, because busy-waiting would keep
the awaited rank from running.
"""

import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from mpi4py import MPI

from dsgd_bench.fabric.mpi import gpu_support, interrupts, osc_ucx
from dsgd_bench.fabric.mpi.progress import progress_function
from dsgd_bench.fabric.step_timers import monotonic
from dsgd_bench.host import cgroups, environment, identity, placement

YIELD_SECONDS = 5e-3
"""Initial period in which a waiting rank on a shared core yields after each poll rather
than sleeping. A rank that wakes up during this period can run immediately."""

UNTIMED_YIELD_SECONDS = 0.1e-3
"""That period within `Communicator.untimed_waits`."""

MIN_POLL_SECONDS, MAX_POLL_SECONDS = 0.2e-3, 20e-3
"""Minimum and maximum sleep between polls after `YIELD_SECONDS`. Such a long wait means
that some rank is slow and needs the cores.

`YIELD_SECONDS` and the minimum were measured with 16 ranks on 2 cores, 20 ms apart. The
mean step was 1 to 4 ms shorter than with busy-waiting in the library or with sleeping
from the start.
"""

POLL_FRACTION = 0.01
"""Sleep between polls, as a fraction of the time already waited.

Ranks that always poll at the minimum interval take CPU time from the awaited rank: with
16 ranks on 2 cores it ran at half speed. A fraction of 0.02 or 0.05 barely speeds it up
further, and delays a barrier by 10 % of the wait or more, because each of the barrier's
rounds waits for a poll.
"""

BUSY_POLL_SECONDS = 150e-6
"""CPU time from which a poll is taken to have moved data.

Over TCP, a large message advances only while its ranks poll, so backing off would slow
the very transfer that the rank waits for.
"""

HELPER_POLL_SECONDS = 1e-3
"""Sleep between the polls of a helper thread that does not busy-wait."""

SLOW_LINK_BYTES_PER_SECOND = 12.5e6
"""Rate below which the link limits a transfer, however often its ranks poll."""

RECENT_WAITS = 8
"""Length of the moving average by which a helper thread judges its link."""

PROGRESS_DELAY_SECONDS = 1e-3
"""Seconds that a rank of a single-node job polls shared memory before it also enters
MPI. Most libraries need no progress within a node, so short waits avoid the call."""

MAX_SPIN_SECONDS = 10e-6
"""Longest pause for which a rank with a dedicated core busy-waits. Linux adds a timer
slack of 50 us to every sleep, which is longer than a lock on a small model is held."""

MIN_INTEL_REQUEST_VERSION = (2021, 19)
"""First version of Intel MPI whose request-based RMA is used. mpi4py skips its tests of
these operations from 2021.13 on; 2021.19 passes them."""


class Communicator:
    """The per-rank state that windows and messages need; base class of `MpiFabric`.

    Parameters
    ----------
    comm : MPI.Intracomm
        The participating ranks. It is duplicated to isolate the fabric's traffic.

    Attributes
    ----------
    near : frozenset of int
        Ranks whose windows are in shared memory with this rank, including itself.
    has_request_rma : bool
        Whether operations such as ``MPI_Rget`` may be used between nodes.
    node_ranks : int
        Number of ranks on this node.
    node_cores : float
        Total number of cores available to the ranks on this machine.
    oversubscribed : bool
        Whether those cores are oversubscribed.
    heartbeats : int
        Number of completed waits and collectives; a heartbeat for the watchdog.
    """

    _yield_seconds = YIELD_SECONDS

    def __init__(self, comm: MPI.Intracomm) -> None:
        self.now = monotonic
        osc_ucx.select_weak_fence()
        # blocking collectives would busy-wait while other ranks are still importing
        self._poll(comm.Ibarrier().Test)
        self.comm = comm.Dup()
        self._drive_progress = progress_function(self.comm)
        self.rank, self.size = self.comm.rank, self.comm.size
        self.heartbeats, self._helpers_sleep = 0, False
        self._excess_seconds = 0.0
        self.node_cores, self.oversubscribed = self._count_cores()
        node = self.comm.Split_type(MPI.COMM_TYPE_SHARED)
        self.near = self._shared_memory_ranks(node)
        self.has_request_rma = has_request_rma(self.library)
        self.node_ranks = node.size
        node.Free()

    @property
    def library(self) -> str:
        """The name and version that the MPI library reports."""
        return MPI.Get_library_version().partition("\n")[0].strip("\0 ")

    def reports_cuda_support(self) -> bool:
        """Return whether the MPI library reports that it is CUDA-aware."""
        return self._reports_support("cuda")

    def reports_rocm_support(self) -> bool:
        """Return whether the MPI library reports that it is ROCm-aware."""
        return self._reports_support("rocm")

    def _reports_support(self, memory_kind: str) -> bool:
        """Check MPI 4.1's memory allocation kinds, then the library's older queries."""
        if memory_kind in (self.comm.Get_info().get("mpi_memory_alloc_kinds") or ""):
            return True
        path = environment.libmpi_path()
        return path is not None and gpu_support.query_library(path, memory_kind)

    def _count_cores(self) -> tuple[float, bool]:
        """Return this machine's usable cores and whether they are oversubscribed.

        A machine is identified by its running kernel, because containers on one machine
        have different host names.
        """
        local = identity.boot_id(), placement.allowed_cpus(), cgroups.cpu_quotas()
        same_machine = [
            entry for entry in self.comm.allgather(local) if entry[0] == local[0]
        ]
        allowed = [entry[1] for entry in same_machine]
        quotas = [entry[2] for entry in same_machine]
        shared = placement.oversubscribed_ranks(allowed, quotas=quotas)
        emulated = placement.SHARED_CORES_VARIABLE in os.environ
        return placement.usable_cores(allowed, quotas), bool(shared) or emulated

    def inherit_cores(self, parent: "Communicator") -> None:
        """Count the ranks of `parent` as users of the cores, since they all work."""
        self.node_cores, self.oversubscribed = parent.node_cores, parent.oversubscribed

    def let_helpers_sleep(self) -> None:
        """Have a loop's helper threads on shared cores sleep during network transfers.

        That leaves the GIL to the backward pass. It delays each wait, so it suits only
        pipelined transfers.
        """
        self._helpers_sleep = self.oversubscribed and self.node_ranks < self.size

    @contextmanager
    def untimed_waits(self) -> Iterator[None]:
        """Let waits on shared cores sleep almost at once, while the clock is stopped.

        MPICH starts each rank in its own session. Where Linux schedules sessions as
        groups (autogroup), a rank that yields keeps the core from those that work.
        """
        self._yield_seconds = UNTIMED_YIELD_SECONDS
        try:
            yield
        finally:
            self._yield_seconds = YIELD_SECONDS

    def _shared_memory_ranks(self, node: MPI.Comm) -> frozenset[int]:
        """Return the ranks on this node, whose windows are in shared memory."""
        node_ranks = list(range(node.size))
        return frozenset(
            MPI.Group.Translate_ranks(node.group, node_ranks, self.comm.group)
        )

    def pause(self, seconds: float) -> None:
        """Wait for `seconds`, and let other threads and processes run meanwhile."""
        interrupts.poll()
        if seconds > MAX_SPIN_SECONDS or self.oversubscribed:
            time.sleep(seconds)
            return
        end = self.now() + seconds
        while True:
            self.drive_progress()
            os.sched_yield()
            if self.now() >= end:
                return

    def drive_progress(self) -> None:
        """Enter the MPI library, so that operations that target this rank advance.

        The call also releases the GIL.
        """
        self._drive_progress()

    def barrier(self) -> None:
        """Wait for all ranks; for the harness only."""
        self.wait(self.comm.Ibarrier())

    def wait(self, request: MPI.Request, status: MPI.Status | None = None) -> None:
        """Wait for `request`, sleeping between polls where ranks share cores."""
        if self._helpers_sleep and not interrupts.are_enabled():
            while not request.Test(status):
                time.sleep(HELPER_POLL_SECONDS)
        elif self.oversubscribed:
            self._poll(lambda: request.Test(status))
        elif interrupts.are_enabled():
            self.until(lambda: request.Test(status))
        else:
            request.Wait(status)
        self.heartbeats += 1

    def wait_for_transfer(self, request: MPI.Request, nbytes: int) -> None:
        """Act like `wait`, but let a helper thread sleep while its link is slow.

        Busy-waiting would take a core or the GIL from the gradient. The speed of the
        link is estimated from the recent waits.
        """
        if threading.current_thread() is threading.main_thread():
            self.wait(request)
            return
        started = self.now()
        while self._excess_seconds > 0 and not request.Test():
            self.pause(HELPER_POLL_SECONDS)
        self.wait(request)
        # The sleep itself must not make a link seem slow.
        limit = nbytes / SLOW_LINK_BYTES_PER_SECOND + 2 * HELPER_POLL_SECONDS
        excess = self.now() - started - limit
        self._excess_seconds += (excess - self._excess_seconds) / RECENT_WAITS

    def until(self, done: Callable[[], bool]) -> None:
        """Wait until other ranks' writes to shared memory make ``done()`` true.

        As in `wait`, a rank with a dedicated core never sleeps, to avoid added latency.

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
                self.drive_progress()
                interrupts.poll()
            return False

        if self.oversubscribed:
            self._poll(poll)
        else:
            while not poll():
                os.sched_yield()  # helper threads of this rank may run
        self.heartbeats += 1

    def next_source(self, comm: MPI.Intracomm) -> int:
        """Wait for an incoming message and return its source, without receiving it.

        A receive from ``MPI_ANY_SOURCE`` would be simpler, but MPICH 5.0.2 over UCX and
        TCP loses the message.
        """
        status = MPI.Status()
        if self.oversubscribed:
            self._poll(lambda: comm.Iprobe(MPI.ANY_SOURCE, MPI.ANY_TAG, status))
        elif interrupts.are_enabled():
            self.until(lambda: comm.Iprobe(MPI.ANY_SOURCE, MPI.ANY_TAG, status))
        else:
            comm.Probe(MPI.ANY_SOURCE, MPI.ANY_TAG, status)
        self.heartbeats += 1
        return status.source

    _cpu_time = staticmethod(time.thread_time)

    def _poll(self, done: Callable[[], bool]) -> None:
        """Poll `done`, first yielding the core and then sleeping with back-off."""
        started = self.now()
        while self.now() - started < self._yield_seconds:
            if done():
                return
            os.sched_yield()
        while True:
            cpu_seconds = self._cpu_time()
            if done():
                return
            if self._cpu_time() - cpu_seconds > BUSY_POLL_SECONDS:
                started = self.now()
            self.pause(poll_interval(self.now() - started))


def has_request_rma(library: str) -> bool:
    """Return whether request-based RMA is trusted, given a library's version string."""
    if "Intel" not in library:
        return True
    from dsgd_bench.host import mpi_bugs  # ranks of other libraries do not need it

    _, version = mpi_bugs.identify_library(library)
    return version >= MIN_INTEL_REQUEST_VERSION


def poll_interval(waited: float) -> float:
    """Return the sleep before the next poll, after `waited` seconds of waiting."""
    return min(max(MIN_POLL_SECONDS, POLL_FRACTION * waited), MAX_POLL_SECONDS)

"""The MPI fabric: windows, collectives and threads, with time and traffic accounting.

Windows are created by ``MPI_Win_allocate`` and stay in one ``MPI_Win_lock_all`` epoch
for their lifetime; ``MPI_Win_flush`` completes operations. With ``MPI_Win_create`` or a
lock per operation, RMA silently blocks on a busy target (measured on MPICH and Open
MPI).
"""

import os
import pickle
import struct
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any, Literal

import msgspec
import numpy as np
from mpi4py import MPI
from numpy.typing import NDArray

from dsgd_bench.arrays import HOST, Array, compiled, finish
from dsgd_bench.batch.slurm import NODE_VARIABLE
from dsgd_bench.errors import FabricError
from dsgd_bench.fabric.all_reduce_methods import LIBRARY, Timing
from dsgd_bench.fabric.base import Notifications, R, T
from dsgd_bench.fabric.mpi import clocks, interrupts, job_cache
from dsgd_bench.fabric.mpi.all_reduce import AllReduces, PendingSum
from dsgd_bench.fabric.mpi.communicator import Communicator
from dsgd_bench.fabric.mpi.helper_thread import HelperThread
from dsgd_bench.fabric.mpi.initialization import explain_thread_level
from dsgd_bench.fabric.mpi.large_counts import check_count
from dsgd_bench.fabric.mpi.messages import MpiMessages
from dsgd_bench.fabric.mpi.notifications import MpiNotifications
from dsgd_bench.fabric.mpi.progress import (
    IDLE_PROGRESS_PERIOD_SECONDS,
    PROGRESS_PERIOD_SECONDS,
    ProgressThread,
)
from dsgd_bench.fabric.mpi.window import MpiVectorWindow, MpiWordWindow
from dsgd_bench.fabric.step_timers import StepTimers
from dsgd_bench.host import energy, identity, network_counters, placement

if TYPE_CHECKING:
    from dsgd_bench.arrays.sixteen_bit import SixteenBitFormat

GIL_SWITCH_SECONDS = 1e-3
"""GIL switch interval: how long a thread may hold the GIL while another one waits."""

CLOCK_ROUND_TRIPS = 50
"""Number of ping-pong round trips used to estimate a clock offset."""

ABORT_DELAY_SECONDS = 0.2
"""Delay before an abort, so that the launcher can read the rank's output."""

IDLE_POLL_SECONDS = 1e-3
"""Sleep between the polls of `MpiFabric.wait_idle`."""

GATHER_SLOT = struct.Struct("q56s")
"""The length and the start of a pickle; short values need no second collective."""

MIB = 2**20

BROADCAST_BYTES = 2**30
"""Largest message of the harness, within the count limit of every MPI library."""

THREAD_LEVELS = {
    MPI.THREAD_SINGLE: "single",
    MPI.THREAD_FUNNELED: "funneled",
    MPI.THREAD_SERIALIZED: "serialized",
    MPI.THREAD_MULTIPLE: "multiple",
}


@dataclass(frozen=True)
class HostTransport:
    """The intra-node transport for vectors in host memory.

    Attributes
    ----------
    vectors : str
        ``"shared"`` for loads and stores in shared memory, or ``"mpi"``.
    why : str
        Short reason for the choice.
    """

    vectors: Literal["shared", "mpi"]
    why: str


def create_world_fabric() -> "MpiFabric":
    """Return a fabric over ``MPI_COMM_WORLD``."""
    return MpiFabric(MPI.COMM_WORLD)


class MpiFabric(Communicator):
    """The fabric of one rank over an MPI communicator.

    Attributes
    ----------
    all_reduces : AllReduces
        The methods of `sum` and `averaging`: the library's, until
        `all_reduce_choice.choose_all_reduces` replaces them.
    all_reduce_provenance : dict
        The trace's record of that choice.
    all_reduce_timings : dict of str to list of Timing
        The timings behind all such choices. Those that it has are not repeated.
    timed_all_reduces : dict of str to AllReduces
        The sums that follow each list of these timings.
    keeps_library : bool
        Whether that choice is always the library's call; the same on all ranks.
    parent_timings : tuple of Timing or None
        In a `subgroup`, the timings of the all-reduces over all ranks.

    Raises
    ------
    FabricError
        If the MPI library does not provide ``MPI_THREAD_MULTIPLE``.
    """

    kind = "mpi"

    def __init__(self, comm: MPI.Intracomm) -> None:
        if fault := explain_thread_level():
            raise FabricError(fault)
        super().__init__(comm)
        self.broken = False
        self.parts: list[MpiFabric] = []
        self._meter = energy.EnergyMeter()
        self.ledger = StepTimers(self.now, network_counters.read, self._meter.read)
        if self.node_ranks < self.size:
            self.ledger.paths = network_counters.read_paths
        self.offsets = [0.0] * self.size
        self.reach = frozenset({self.rank})
        self.transport = HostTransport("mpi", "default of the MPI library")
        self.all_reduces = AllReduces(self, self.comm)
        self.all_reduce_provenance: dict[str, Any] = {}
        self.all_reduce_timings: dict[str, list[Timing]] = {}
        self.timed_all_reduces: dict[str, AllReduces] = {}
        self.keeps_library = False
        self.parent_timings: tuple[Timing, ...] | None = None
        self._progress: ProgressThread | None = None
        self._select_device: Callable[[], None] = HOST.use
        sys.setswitchinterval(GIL_SWITCH_SECONDS)

    def activity(self) -> object:
        """Return a value that changes as this fabric or its `parts` make progress."""
        parts = [part.activity() for part in self.parts]
        return self.ledger.steps, self.heartbeats, parts

    @property
    def job_rank(self) -> int:
        """The rank in ``MPI_COMM_WORLD``, by which messages name this process."""
        return MPI.COMM_WORLD.rank

    @cached_property
    def job_ranks(self) -> tuple[int, ...]:
        """The `job_rank` of each rank of this fabric."""
        own, world = self.comm.Get_group(), MPI.COMM_WORLD.Get_group()
        ranks = MPI.Group.Translate_ranks(own, list(range(self.size)), world)
        own.Free()
        world.Free()
        return tuple(ranks)

    def attach_gpu(self, select_device: Callable[[], None]) -> None:
        """Declare that this rank computes on the GPU that `select_device` selects.

        The current CUDA device is a property of each thread, and the progress thread
        may advance transfers of GPU buffers. Energy must include the GPUs, too.
        """
        self._select_device = select_device
        if self._progress is not None:
            self._progress.select_device = select_device
        self._meter.require_gpus()

    def average(self, x: Array) -> None:
        """Replace `x` by its mean over all ranks, in place.

        The call is blocking, as in AllReduce-SGD. With 16 ranks on 2 cores,
        ``MPI_Allreduce`` is 1 to 2 ms faster than the non-blocking call, which the
        library implements separately.
        """
        entered = self.now()
        self.sum(x)
        self.finish_average(x, entered)

    def sum(self, x: Array, all_reduces: AllReduces | None = None) -> None:
        """Replace `x` by its sum over all ranks, without updating the ledger.

        A vector on a GPU can have its own `all_reduces`.
        """
        check_count(x.size)
        all_reduces = all_reduces or self.all_reduces
        method = all_reduces.find_methods(x).blocking
        self._barrier_if_large(x.nbytes if method == LIBRARY else 0)
        all_reduces.sum(x, method)

    def broadcast(self, data: NDArray[np.uint8], root: int) -> None:
        """Copy the bytes of rank `root` into `data`; for the harness only."""
        for start in range(0, data.size, BROADCAST_BYTES):
            self.wait(self.comm.Ibcast(data[start : start + BROADCAST_BYTES], root))

    def _barrier_if_large(self, nbytes: int) -> None:
        """Synchronize the ranks before a large inter-node collective.

        Otherwise a late rank finds the links occupied by the others' transfers. Without
        the barrier, a 4 MiB all-reduce took 10 % longer on four hosts at 200 Mbit/s.
        A blocking collective cannot be interrupted, so any wait that must be
        interruptible takes place here too.
        """
        if interrupts.are_installed():
            self.barrier()
        elif nbytes >= MIB and len(self.near) < self.size:
            self.comm.Barrier()

    def connect_all_pairs(self) -> None:
        """Do nothing: the MPI library manages its connections."""

    def all_to_all(self, values: NDArray[Any], out: NDArray[Any]) -> None:
        """Send block k of `values` to rank k and receive its block in `out`.

        Like `all_gather`, this is faster than the equivalent point-to-point messages:
        by a tenth between four hosts at 200 Mbit/s, and by half on one node.
        """
        entered = self.now()
        check_count(values.size // self.size)
        self._barrier_if_large(values.nbytes)
        self.comm.Alltoall(values, out)
        self.record_block_collective(values.nbytes, entered)

    def all_gather(self, values: NDArray[Any]) -> None:
        """Gather every rank's block of `values` on all ranks, in place."""
        entered = self.now()
        check_count(values.size // self.size)
        self._barrier_if_large(values.nbytes)
        self.comm.Allgather(MPI.IN_PLACE, values)
        self.record_block_collective(values.nbytes, entered)

    def record_block_collective(self, nbytes: int, entered: float) -> None:
        """Record a collective that sent one block of `nbytes` to each other rank."""
        others = self.size - 1
        self.met(nbytes // self.size * others, entered, others)

    def finish_average(self, x: Array, entered: float) -> None:
        """Record an all-reduce entered at `entered` and scale the sum to a mean."""
        done = self.met(x.nbytes, entered)
        x *= 1 / self.size
        finish(x)
        self.ledger.training.update += self.now() - done

    def met(self, nbytes: int, entered: float, messages: int = 1) -> float:
        """Record a collective of `nbytes` entered at `entered`; return its end time."""
        done = self.now()
        self.heartbeats += 1
        if self.size > 1:
            self.ledger.traffic.swapped(nbytes, messages)
            self.ledger.met(entered, done)
        return done

    def averaging(self, x: Array) -> "_MpiAllReduce":
        """Start averaging on entry, and complete it on exit."""
        check_count(x.size)
        return _MpiAllReduce(self, x, self._progress)

    def summing(self, x: Array) -> "_MpiAllReduce":
        """Act like `averaging`, but leave the division to the caller."""
        check_count(x.size)
        return _MpiAllReduce(self, x, self._progress, divides=False)

    @cached_property
    def sums_sixteen_bits_in_one_stage(self) -> bool:
        """Whether no sum within the hosts precedes one between them; collective."""
        return len(set(self.nodes())) in (1, self.size)

    def sixteen_bit_averaging_of(
        self, form: "SixteenBitFormat", x: Array
    ) -> AbstractContextManager[None] | None:
        """Return `averaging` in 16 bits, or None if the ring cannot sum `x`."""
        if not (self.all_reduces.fits_ring(x) and self.sums_sixteen_bits_in_one_stage):
            return None
        return _SixteenBitAllReduce(self, x, self._progress, form)

    def zeros_like(self, x: Array) -> Array:
        """Return a vector of zeros like `x`."""
        return np.zeros_like(x)

    def peers(self, x: Array) -> dict[int, Array]:
        """Return only `x`; `SharedMemoryFabric` adds the vectors of other ranks."""
        return {self.rank: x}

    def reclaim(self) -> None:
        """Do nothing, since `zeros_like` returns ordinary arrays."""

    def vectors(self, length: int, like: NDArray[Any]) -> MpiVectorWindow:
        """Create a window with a zero vector of `length` on this rank; collective."""
        return MpiVectorWindow(self, length, like.dtype)

    def window_bus(self, like: NDArray[Any]) -> None:
        """Return None, since vectors and windows are both in host memory."""

    def words(self, count: int) -> MpiWordWindow:
        """Create a window with `count` control words on this rank; collective."""
        return MpiWordWindow(self, count)

    def messages(self) -> "MpiMessages":
        """Open a channel for two-sided messages; collective."""
        return MpiMessages(self)

    def notifications(self) -> Notifications:
        """Open a channel for notifications; collective."""
        return MpiNotifications(self)

    def helper(self) -> "HelperThread":
        """Create a helper thread that runs concurrently with the training thread."""
        return HelperThread()

    def mutex(self) -> AbstractContextManager[object]:
        """Create a lock for this rank's threads."""
        return threading.Lock()

    def gather(self, value: object) -> list[Any]:
        """All-gather `value` using pickle; for the harness only.

        mpi4py's ``allgather`` busy-waits on oversubscribed cores. Even after a sleeping
        barrier, it took 1.7 times as long as this method with 24 ranks on 2 cores.
        """
        pickled, slots = pickle.dumps(value), bytearray(self.size * GATHER_SLOT.size)
        slot = GATHER_SLOT.pack(len(pickled), pickled)
        self.wait(self.comm.Iallgather(slot, slots))
        starts = list(GATHER_SLOT.iter_unpack(slots))
        if all(size <= len(start) for size, start in starts):
            return [pickle.loads(start) for _, start in starts]
        sizes = np.array([size for size, _ in starts], np.int32)
        values = np.empty(sizes.sum(), np.uint8)
        self.wait(self.comm.Iallgatherv(pickled, (values, sizes)))
        parts = np.split(values, sizes.cumsum()[:-1])
        return [pickle.loads(part.data) for part in parts]

    def collect(self, value: object, root: int) -> Iterator[Any]:
        """Yield each rank's `value` in turn on `root`, and nothing on the other ranks.

        Unlike `gather`, it suits values of any size. All ranks must exhaust it.
        """
        pickled = b"" if self.rank == root else pickle.dumps(value)
        for rank, size in enumerate(self.gather(len(pickled))):
            starts = range(0, size, BROADCAST_BYTES)
            if rank == root == self.rank:
                yield value
            elif rank == self.rank:
                for start in starts:
                    part = memoryview(pickled)[start : start + BROADCAST_BYTES]
                    self.wait(self.comm.Isend(part, root))
            elif root == self.rank:
                data = memoryview(bytearray(size))
                for start in starts:
                    part = data[start : start + BROADCAST_BYTES]
                    self.wait(self.comm.Irecv(part, rank))
                yield pickle.loads(data)
        self.barrier()

    def send_bytes(self, data: NDArray[np.uint8], rank: int) -> None:
        """Send `data` to the `receive_bytes` of `rank`; for the harness only."""
        self.wait(self.comm.Isend(data, rank))

    def receive_bytes(self, data: NDArray[np.uint8], rank: int) -> None:
        """Fill `data` from the `send_bytes` of `rank`."""
        self.wait(self.comm.Irecv(data, rank))

    def agree(self, value: T, rule: Callable[[list[T]], R]) -> R:
        """All-gather `value` and return `rule` applied to the list, on every rank."""
        return rule(self.gather(value))

    def nodes(self) -> list[str]:
        """Return each rank's host name, disambiguating hosts that share a name."""
        return identity.unique_names(self._hosts)

    @cached_property
    def _hosts(self) -> list[identity.HostIdentity]:
        def gather_hosts() -> list[identity.HostIdentity]:
            return self.gather(identity.local_host(MPI.Get_processor_name()))

        return job_cache.compute_once(self, "hosts", gather_hosts)

    def clock_offset(self) -> tuple[float, float]:
        """Return this rank's clock minus rank 0's, and its error; collective.

        Ranks that share rank 0's monotonic kernel clock need no measurement.
        """
        indices = identity.clock_indices(self._hosts)
        if not any(indices):
            return clocks.NO_OFFSET
        measured = clocks.measure_against_parent(self, indices, CLOCK_ROUND_TRIPS)
        offsets = clocks.add_along_tree(self.gather(measured), indices)
        self.offsets = [offset for offset, _ in offsets]
        return offsets[self.rank]

    def start_progress(self, period: float = PROGRESS_PERIOD_SECONDS) -> None:
        """Start a progress thread that calls into MPI every `period` seconds.

        In measurements with three MPI libraries, only such a thread gave asynchronous
        inter-node RMA progress on all of them.
        """
        self.start_progress_on_demand()
        if self._progress is not None and not self._progress.is_steady:
            self._progress.poll_steadily(period)

    def start_progress_on_demand(self) -> None:
        """Have a thread poll at least during `averaging` blocks; collective.

        A non-blocking all-reduce needs polls, even where RMA is passive.
        """
        if self._progress is None:
            self._progress = ProgressThread(
                self.comm.Dup(),
                self._select_device,
                feeds_links=self.node_ranks < self.size,
            )

    def relax_progress(self) -> None:
        """Let the progress thread poll rarely, except during an `averaging` block.

        Each poll takes the GIL from the training thread. This suits a rank whose
        windows nobody accesses in a step, and whose threads wait for their messages.
        """
        if self._progress is not None and self._progress.is_steady:
            self._progress.idle_period = IDLE_PROGRESS_PERIOD_SECONDS

    def split(self, ranks: Collection[int]) -> "MpiFabric | None":
        """Return a fabric over `ranks`, or None on all other ranks; collective.

        The caller must close the new fabric before this one.
        """
        color = 0 if self.rank in ranks else MPI.UNDEFINED
        comm = self.comm.Split(color, self.rank)
        if not isinstance(comm, MPI.Intracomm) or comm == MPI.COMM_NULL:
            return None
        fabric = MpiFabric(comm)
        comm.Free()
        return fabric

    def renumber(self, order: Sequence[int]) -> "MpiFabric":
        """Return a fabric whose rank i is this one's ``order[i]``; collective.

        It replaces this fabric, which must not be used afterwards.
        """
        if list(order) == list(range(self.size)):
            return self
        comm = self.comm.Split(0, order.index(self.rank))
        fabric = MpiFabric(MPI.Intracomm(comm))
        comm.Free()
        self.close()
        return fabric

    @contextmanager
    def subgroup(self, ranks: Sequence[int]) -> Iterator["MpiFabric | None"]:
        """Open a fabric over `ranks`; see `base.DivisibleFabric`."""
        self.barrier()  # the split would busy-wait
        part = self.split(ranks)
        if part is None:
            yield None
            return
        part.inherit_cores(self)
        part.keeps_library = self.keeps_library
        part.parent_timings = self.all_reduces.table.timings
        part.ledger, part.offsets = self.ledger, [self.offsets[rank] for rank in ranks]
        if self._progress is not None and not self._progress.is_steady:
            part.start_progress_on_demand()
        self.parts.append(part)
        yield part
        self.parts.remove(part)
        part.close()

    def wait_idle(self) -> None:
        """Wait for all ranks asleep; the watchdog counts this wait as progress."""
        request = self.comm.Ibarrier()
        while not request.Test():
            self.heartbeats += 1
            self.pause(IDLE_POLL_SECONDS)

    def partition(self, part: int) -> "MpiFabric":
        """Return a fabric over the ranks that pass the same `part`; collective.

        The caller must close the new fabric before this one.
        """
        comm = self.comm.Split(part, self.rank)
        fabric = MpiFabric(MPI.Intracomm(comm))
        comm.Free()
        fabric.inherit_cores(self)
        return fabric

    def describe(self) -> dict[str, Any]:
        """Return the provenance of MPI, placement and host kernels; collective."""
        description = job_cache.compute_once(self, "description", self._describe)
        return description | {"cores": self.node_cores}

    def _describe(self) -> dict[str, Any]:
        hosts = self._hosts
        local_placement = placement.local_placement(
            identity.unique_names(hosts)[self.rank]
        )
        places = placement.combine_placements(self.gather(local_placement))
        return {
            "mpi_library": self.library,
            "mpi_version": ".".join(map(str, MPI.Get_version())),
            "thread_level": THREAD_LEVELS[MPI.Query_thread()],
            "hosts": [place.host for place in places],
            "slurm_nodes": self.gather(os.environ.get(NODE_VARIABLE, "")),
            "clocks": identity.clock_indices(hosts),
            "oversubscribed": any(place.shares for place in places),
            "placement": msgspec.to_builtins(places),
            "host_kernels": self.gather(compiled.current_path()),
        }

    def abort(self, status: int) -> None:
        """Abort the whole job with exit code `status`.

        This rank's output is flushed first, followed by a short delay, because
        launchers may discard unread output when a job aborts.
        """
        sys.stdout.flush()
        sys.stderr.flush()
        time.sleep(ABORT_DELAY_SECONDS)
        MPI.COMM_WORLD.Abort(status)
        os._exit(status)  # MPICH returns, and leaves the rest to the launcher

    @property
    def is_finalized(self) -> bool:
        """Whether MPI has been finalized, possibly by the user's own code."""
        return MPI.Is_finalized()

    @property
    def progress_running(self) -> bool:
        """Whether the progress thread polls even without an all-reduce in flight."""
        return self._progress is not None and self._progress.is_steady

    def close(self) -> None:
        """Stop the progress thread and free the communicators; collective."""
        self.barrier()
        if self._progress is not None:
            self._progress.stop()
            self._progress = None
        self.all_reduces.close()
        self.comm.Free()

    def finalize(self) -> None:
        """Close the fabric and finalize MPI; collective over all ranks of the job.

        Otherwise MPI would be finalized at interpreter exit, where a hang goes
        undetected.
        """
        self.close()
        MPI.Finalize()


class _MpiAllReduce:
    """A non-blocking all-reduce; the array must not be touched inside the block."""

    def __init__(
        self,
        fabric: MpiFabric,
        x: Array,
        progress: ProgressThread | None,
        *,
        divides: bool = True,
    ) -> None:
        self._fabric, self._x, self._progress = fabric, x, progress
        self._divides = divides

    def __enter__(self) -> None:
        fabric, entered = self._fabric, self._fabric.now()
        self._pending = self._start()
        if self._progress is not None:
            self._progress.add_transfer(self, self._x.nbytes, self._pending.advance)
        fabric.ledger.training.transfer += fabric.now() - entered

    def __exit__(self, *_: object) -> None:
        waited_from = self._fabric.now()
        self._pending.wait()
        if self._progress is not None:
            self._progress.remove_transfer(self)
        self._finish(waited_from)

    def _start(self) -> PendingSum:
        return self._fabric.all_reduces.start_sum(self._x)

    def _finish(self, waited_from: float) -> None:
        if self._divides:
            self._fabric.finish_average(self._x, waited_from)
        else:
            self._fabric.met(self._x.nbytes, waited_from)


class _SixteenBitAllReduce(_MpiAllReduce):
    """A non-blocking average whose values travel in the format `form`."""

    def __init__(
        self,
        fabric: MpiFabric,
        x: Array,
        progress: ProgressThread | None,
        form: "SixteenBitFormat",
    ) -> None:
        super().__init__(fabric, x, progress)
        self._format = form

    def __enter__(self) -> None:
        started = self._fabric.now()
        self._format.pack(self._x)
        self._fabric.ledger.training.update += self._fabric.now() - started
        super().__enter__()

    def _start(self) -> PendingSum:
        all_reduces, scale = self._fabric.all_reduces, 1 / self._fabric.size
        return all_reduces.start_sixteen_bit_sum(self._x, self._format, scale)

    def _finish(self, waited_from: float) -> None:
        done = self._fabric.met(2 * self._x.size, waited_from)
        self._format.unpack(self._x)
        self._fabric.ledger.training.update += self._fabric.now() - done

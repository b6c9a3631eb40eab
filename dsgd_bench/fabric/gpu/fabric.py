"""The fabric for GPU vectors, and the selection of its transport.

The transport is chosen once per run and recorded, for windows and for messages.
Collectives take the path of messages unless NCCL runs them (see `nccl_setup`).

``staged``
    MPI only sees pinned host memory, and windows are allocated there. Vectors are
    copied in chunks, overlapped with the transfer.
``ipc``
    Vectors stay in GPU memory, and kernels access the other ranks' windows and buffers
    through CUDA IPC. This requires a single host.
``gpu-aware``
    MPI accesses GPU memory. A library may report that support and then crash, so this
    needs a `gpu_aware_verdict`. Ranks of the user's own launch have none, and test it
    themselves on request. Windows use IPC within a host. ``MPI_Iallreduce`` is always
    staged: CUDA-aware Open MPI reduces its buffers on the CPU and crashes.

With every transport, a thread synchronizes with the GPU before its results become
visible to others: before an MPI call, and before and after a helper's task.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, NoReturn, cast

import numpy as np
from numpy.typing import NDArray

from dsgd_bench import arrays
from dsgd_bench.arrays import Array, cuda, memory, on_gpu
from dsgd_bench.arrays.cuda import Gpu
from dsgd_bench.arrays.gpu_platforms import ROCM, cupy_platform
from dsgd_bench.arrays.sixteen_bit import SixteenBitFormat
from dsgd_bench.errors import ConfigError, FabricError
from dsgd_bench.fabric.all_reduce_methods import PROVENANCE_KEY
from dsgd_bench.fabric.base import BackgroundThread, Fabric, Messages, VectorWindow
from dsgd_bench.fabric.gpu import crash_notice, ipc_fallback
from dsgd_bench.fabric.gpu.gpu_aware_verdict import Verdict
from dsgd_bench.fabric.gpu.ipc_collectives import IpcCollectives
from dsgd_bench.fabric.gpu.ipc_messages import IpcMessages, MessageBuffers
from dsgd_bench.fabric.gpu.ipc_self_test import TEST_ELEMENTS, IpcSelfTest
from dsgd_bench.fabric.gpu.nccl_collectives import NcclCollectives
from dsgd_bench.fabric.gpu.nccl_setup import (
    MPI_REQUESTED,
    CollectivesLibrary,
    CollectivesSetting,
    choose_collectives,
)
from dsgd_bench.fabric.gpu.staging import GpuBus, MappedWindow, StagedMessages
from dsgd_bench.fabric.gpu.window import GpuWindow
from dsgd_bench.fabric.mpi import job_cache
from dsgd_bench.fabric.wrapped import WrappedFabric

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.all_reduce import AllReduces
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

GpuTransportSetting = Literal["auto", "staged", "gpu-aware", "ipc"]

SEVERAL_HOSTS = "the ranks are on several hosts"


@dataclass(frozen=True)
class GpuTransport:
    """The transports for vectors in GPU memory.

    Attributes
    ----------
    windows, messages : str
        ``"staged"``, ``"ipc"`` or ``"gpu-aware"``.
    windows_why, messages_why : str
        The obstacle to a faster transport, as a clause; empty if there was none.
    ipc_failure : str
        The `IpcFailure.kind`, if the test of IPC has failed.
    why : str
        Both obstacles in one line, for the reader of a trace.
    """

    windows: str
    messages: str
    windows_why: str = ""
    messages_why: str = ""
    ipc_failure: str = ""
    why: str = field(init=False)

    def __post_init__(self) -> None:
        windows, messages = self.windows_why or "-", self.messages_why or "-"
        object.__setattr__(self, "why", f"windows: {windows}; messages: {messages}")


def create_gpu_fabric(  # noqa: PLR0913
    fabric: Fabric,
    gpu: Gpu,
    requested: GpuTransportSetting,
    collectives: CollectivesSetting = "mpi",
    nccl_timeout: float | None = None,
    model_bytes: int = 0,
    *,
    needs_atomics: bool = True,
    has_step_collectives: bool = False,
    verdict: Verdict | None = None,
    test_windows: Callable[["MpiFabric", Gpu, int], str] | None = None,
) -> "GpuFabric":
    """Return a fabric for vectors on this rank's `gpu`; collective.

    `fabric` must be an MPI fabric, because simulated ranks compute on the host. NCCL is
    prepared for a model of `model_bytes`. Unless `needs_atomics` is true, no vector
    window may be accumulated into. `has_step_collectives` says whether NCCL would run
    during the steps. Ranks that dsgd-bench has launched have a `verdict`, which no
    request overrides. In others, `test_windows` extends a request for GPU-aware MPI to
    the windows between hosts. The other arguments are keys of `GpuSpec`.

    Raises
    ------
    ConfigError
        If the requested transport or library does not work on this system.
    """
    mpi = cast("MpiFabric", fabric)
    is_beside_nccl = has_step_collectives and collectives != "mpi"
    if requested == "gpu-aware" and (verdict or is_beside_nccl):
        requested = "auto"
    choose = partial(choose_transport, mpi, gpu, requested, needs_atomics)
    key = "GPU transport", requested, needs_atomics
    transport = job_cache.compute_once(mpi, key, choose)
    if requested != "staged" and len(set(mpi.nodes())) > 1:
        verdict = verdict or Verdict()
        verdict = verdict.restrict(mpi.nodes(), is_beside_nccl=is_beside_nccl)
        messages, windows = verdict.messages, verdict.windows
        if needs_atomics:
            windows = "the algorithm may need atomic operations on vectors"
        if requested == "gpu-aware":  # its messages have passed their test above
            messages = ""
            if test_windows and not needs_atomics:
                windows = test_windows(mpi, gpu, model_bytes)
        transport = GpuTransport(
            "staged" if windows else "gpu-aware",
            "staged" if messages else "gpu-aware",
            windows,
            messages,
        )
    library, nccl = choose_collectives(mpi, gpu, collectives, nccl_timeout, model_bytes)
    gpu_fabric = GpuFabric(mpi, gpu, transport, library, nccl)
    if nccl is None and transport.messages != "ipc":
        gpu_fabric.choose_all_reduces(model_bytes)
    return gpu_fabric


def choose_transport(
    fabric: "MpiFabric",
    gpu: Gpu,
    requested: GpuTransportSetting,
    needs_atomics: bool = False,
) -> GpuTransport:
    """Test the transports between these ranks and choose among them; collective.

    Raises
    ------
    ConfigError
        If the requested transport does not work on this system.
    """
    if requested == "staged":
        return GpuTransport("staged", "staged")
    is_aware = requested == "gpu-aware"
    if is_aware and (obstacle := _test_gpu_aware_mpi(fabric, gpu)):
        _reject_transport(requested, obstacle)
    if len(set(fabric.nodes())) > 1:
        if requested == "ipc":
            _reject_transport(requested, SEVERAL_HOSTS)
        return GpuTransport("staged", "gpu-aware" if is_aware else "staged")

    failure = IpcSelfTest(fabric, gpu, needs_atomics).run()
    if failure is None:
        return GpuTransport("ipc", "gpu-aware" if is_aware else "ipc")
    if requested == "ipc":
        _reject_transport(requested, failure.cause, failure.remedy)
    messages, messages_why = "staged", failure.cause
    if is_aware:
        messages, messages_why = "gpu-aware", ""
    elif failure == ipc_fallback.NOT_ATOMIC and not IpcSelfTest(fabric, gpu).run():
        messages, messages_why = "ipc", ""
    return GpuTransport("staged", messages, failure.cause, messages_why, failure.kind)


def _reject_transport(requested: str, cause: str, remedy: str = "") -> NoReturn:
    remedy = f"{remedy}, or use" if remedy else "use"
    raise ConfigError(
        f"gpu.transport is {requested!r}, but {cause}: {remedy} 'staged', or 'auto' "
        "to select a transport that works (in the machine file, or as the argument "
        "transport of DistributedOptimizer)"
    )


def _test_gpu_aware_mpi(fabric: "MpiFabric", gpu: Gpu) -> str:
    """Return why GPU buffers cannot be passed to MPI; empty if they can. Collective.

    A library that is not GPU-aware would crash on the first device buffer, so support
    is queried before it is tested.
    """
    on_rocm = cupy_platform() is ROCM
    is_aware = (
        fabric.reports_rocm_support() if on_rocm else fabric.reports_cuda_support()
    )
    if not all(fabric.gather(is_aware)):
        return "the MPI library is not GPU-aware"
    x = gpu.put(np.full(TEST_ELEMENTS, fabric.rank + 1.0, np.float32))
    ranks = gpu.put(np.full(fabric.size, fabric.rank, np.float32))
    gpu.finish()
    with crash_notice.announced_test(fabric.rank):
        fabric.barrier()  # no rank crashes before the announcement
        try:
            fabric.average(x)
            fabric.all_gather(ranks)
        except RuntimeError as error:  # MPI's errors; the other ranks may still wait
            fabric.broken = True
            cause = f"rank {fabric.job_rank} failed ({' '.join(str(error).split())})"
            raise FabricError(crash_notice.explain_failure(cause)) from None
        fabric.barrier()
    correct = bool(np.allclose(arrays.to_host(x), (fabric.size + 1) / 2, rtol=1e-6))
    correct = correct and arrays.to_host(ranks).tolist() == [*range(fabric.size)]
    failure = "an all-reduce or all-gather of GPU buffers returned a wrong result"
    return "" if all(fabric.gather(correct)) else failure


class GpuFabric(WrappedFabric):
    """A fabric for vectors in GPU memory; the constructor is collective.

    Attributes
    ----------
    ipc : IpcCollectives or None
        The collectives in GPU memory, if messages use IPC or there is a single rank.
    """

    def __init__(
        self,
        fabric: "MpiFabric",
        gpu: Gpu,
        transport: GpuTransport,
        collectives: CollectivesLibrary = MPI_REQUESTED,
        nccl: NcclCollectives | None = None,
    ) -> None:
        super().__init__(fabric)
        self._mpi, self.gpu = fabric, gpu
        self.transport, self.collectives, self._nccl = transport, collectives, nccl
        self._gpu_aware = transport.messages == "gpu-aware"
        self._staging_timer = fabric.ledger.time_staging()
        self._all_reduces: AllReduces | None = None  # for a GPU-aware library
        self.all_reduce_provenance: dict[str, Any] = {}
        self._bus = GpuBus(self._staging_timer)
        fabric.attach_gpu(gpu.use)
        self.ipc: IpcCollectives | None = None
        if transport.messages == "ipc" or fabric.size == 1:
            self._private = fabric.partition(0)
            self._message_buffers = MessageBuffers(self._private)
            self.ipc = IpcCollectives(fabric, self._private, gpu)
        self._direct = nccl or self.ipc  # collectives that MPI takes no part in

    def choose_all_reduces(self, model_bytes: int) -> None:
        """Take the ring or the MPI library's call for each size; collective."""
        from dsgd_bench.fabric.mpi.all_reduce_choice import (
            choose_all_reduces,
            create_all_reduces,
        )

        choose_all_reduces(self._mpi, model_bytes)
        self.all_reduce_provenance = self._mpi.all_reduce_provenance
        if not self._gpu_aware:
            return
        like = self.gpu.put(np.zeros(1, np.float32))
        self._all_reduces = create_all_reduces(self._mpi, model_bytes, like)
        if chosen := self.all_reduce_provenance.get(PROVENANCE_KEY):
            chosen["blocking"] = self._all_reduces.table.find(model_bytes).blocking

    def average(self, x: Array) -> None:
        """Average `x` over all ranks in place, with a blocking all-reduce.

        The staged transport is pipelined: one chunk is reduced while the next is copied
        to the host and the previous one is copied back.
        """
        self.gpu.finish()
        if not on_gpu(x):
            self._fabric.average(x)
            return
        if self._direct:
            self._direct.average(x)
            return
        entered = self._fabric.now()
        if self._gpu_aware:
            self._mpi.sum(x, self._all_reduces)
        else:
            self._sum_chunks(x.reshape(-1))
        self._mpi.finish_average(x, entered)

    def _sum_chunks(self, x: Array) -> None:
        host = memory.empty_pinned_like(x)
        for part in self._bus.download_chunks(x, host):
            self._mpi.sum(host[part])
            cuda.start_copy(host[part], x[part])
        with self._staging_timer:
            self.gpu.finish()

    def sixteen_bit_averaging(
        self, form: SixteenBitFormat
    ) -> Callable[[Array], AbstractContextManager[None]] | None:
        """Return `averaging` in 16 bits, if NCCL or IPC is in use."""
        return partial(self._direct.averaging, form=form) if self._direct else None

    def connect_all_pairs(self) -> None:
        """Connect NCCL's all-to-all, so that its first use is not slow; collective."""
        if self._nccl:
            self._nccl.connect_all_pairs()

    def all_to_all(self, values: NDArray[Any], out: NDArray[Any]) -> None:
        self.gpu.finish()
        if self._direct and on_gpu(values):
            self._direct.all_to_all(values, out)
            return
        if self._gpu_aware or not on_gpu(values):
            self._fabric.all_to_all(values, out)
            return
        host_values, host_out = map(memory.empty_pinned_like, (values, out))
        with self._timed_as_transfer():
            arrays.copy(values, host_values)
        self._fabric.all_to_all(host_values, host_out)
        with self._timed_as_transfer():
            arrays.copy(host_out, out)

    def all_gather(self, values: NDArray[Any]) -> None:
        self.gpu.finish()
        if self._direct and on_gpu(values):
            self._direct.all_gather(values)
            return
        if self._gpu_aware or not on_gpu(values):
            self._fabric.all_gather(values)
            return
        host, length = memory.empty_pinned_like(values), values.size // self.size
        local_block = slice(self.rank * length, (self.rank + 1) * length)
        with self._timed_as_transfer():
            arrays.copy(values[local_block], host[local_block])
        self._fabric.all_gather(host)
        with self._timed_as_transfer():
            arrays.copy(host, values)

    def averaging(self, x: Array) -> AbstractContextManager[None]:
        """Average `x` during a ``with`` block, which must not touch `x`.

        Without NCCL or IPC, this is always staged; see the module docstring.
        """
        if self._direct and on_gpu(x):
            return self._direct.averaging(x)
        self.gpu.finish()
        return self._staged_averaging(x) if on_gpu(x) else self._fabric.averaging(x)

    @contextmanager
    def _staged_averaging(self, x: Array) -> Iterator[None]:
        host = memory.empty_pinned_like(x)
        with self._timed_as_transfer():
            arrays.copy(x, host)
        with self._fabric.averaging(host):
            yield
        with self._timed_as_transfer():
            arrays.copy(host, x)

    @contextmanager
    def _timed_as_transfer(self) -> Iterator[None]:
        """Attribute a block's copies to staging, and to the transfer timer."""
        started = self._fabric.now()
        with self._staging_timer:
            yield
        self._fabric.ledger.training.transfer += self._fabric.now() - started

    def vectors(self, length: int, like: NDArray[Any]) -> VectorWindow:
        if not on_gpu(like):
            return self._fabric.vectors(length, like)
        if self.transport.windows != "staged":
            return GpuWindow(self._fabric, length, like.dtype)
        on_host = np.empty(0, like.dtype)
        return MappedWindow(self._fabric.vectors(length, on_host), self._staging_timer)

    def window_bus(self, like: NDArray[Any]) -> GpuBus | None:
        is_staged = on_gpu(like) and self.transport.windows == "staged"
        return GpuBus(self._staging_timer) if is_staged else None

    def messages(self) -> Messages:
        if self._gpu_aware:
            return _GpuAwareMessages(self._fabric.messages(), self.gpu)
        if self.transport.messages == "ipc":
            return IpcMessages(self._mpi, self._message_buffers)
        return StagedMessages(self._mpi)

    def helper(self) -> BackgroundThread:
        """Create a helper thread with its own CUDA stream."""
        return _GpuHelperThread(self._fabric.helper(), self.gpu)

    def close(self) -> None:
        """Release the collectives' communicators and unused memory; collective."""
        if self._nccl:
            self._nccl.close()
        if self.ipc:
            self.ipc.close()
            self._message_buffers.close()
            self._private.close()
        if self._all_reduces:
            self._all_reduces.close()
        self.gpu.free_unused_memory()


class _GpuAwareMessages:
    """`base.Messages` for a GPU-aware MPI library, which uses its own CUDA streams.

    Each operation first synchronizes with the GPU, so that send buffers are complete
    and no kernel is still reading a receive buffer.
    """

    def __init__(self, messages: Messages, gpu: Gpu) -> None:
        self._messages, self._gpu = messages, gpu

    def send(self, values: NDArray[Any], rank: int) -> None:
        if on_gpu(values):
            self._gpu.finish()
        self._messages.send(values, rank)

    send_words = send

    def receive(self, out: NDArray[Any], rank: int) -> None:
        if on_gpu(out):
            self._gpu.finish()
        self._messages.receive(out, rank)

    def arrive(self) -> None:
        self._messages.arrive()

    def wait(self) -> None:
        self._messages.wait()

    def take(self, out: NDArray[Any]) -> tuple[int, int]:
        if on_gpu(out):
            self._gpu.finish()
        return self._messages.take(out)

    def close(self) -> None:
        self._messages.close()


class _GpuHelperThread:
    """`base.BackgroundThread` that synchronizes with the GPU around each task.

    Its stream is not ordered with any other. A task sees what the starting thread has
    queued on its own stream; other streams, such as PyTorch's, must have finished.
    """

    def __init__(self, helper: BackgroundThread, gpu: Gpu) -> None:
        self._helper, self._gpu = helper, gpu
        helper.start(gpu.use_nonblocking_stream)  # or a timed step would create it
        helper.join()

    def start(self, work: Callable[[], None]) -> None:
        self._gpu.finish()
        self._helper.start(lambda: self._run_task(work))

    def join(self) -> None:
        self._helper.join()

    def check(self) -> None:
        self._helper.check()

    def close(self) -> None:
        self._helper.close()

    def _run_task(self, work: Callable[[], None]) -> None:
        self._gpu.use_nonblocking_stream()
        try:
            work()
        finally:
            self._gpu.finish()

"""Staging of GPU vectors through pinned host memory, for MPI without GPU support.

Each vector has its own pinned buffer and is copied in chunks, so that copying one chunk
overlaps with transferring the previous one. A chunk is passed to MPI only after its
copy has finished. Received data is valid on the GPU only after `flush`, `arrive` or
`wait` returns. Buffers come from a pool, which the warm-up has filled, and a message
holds its buffer only while it is in flight.

Between nodes, `acid`, `adpsgd-delta`, `adpsgd-quantized` and plug-ins that use
`Replicas` keep their whole model in host memory. AD-PSGD and DASGD copy their outgoing
vector to the host during the next gradient; ``communication_dtype`` halves these bytes,
but prevents that overlap. `osgp` and `adpsgd-shared` copy the result to the GPU after
the gradient, so accumulation does not hide that time, which counts as ``update``.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from threading import get_ident
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench import arrays
from dsgd_bench.arrays import cuda, memory, on_gpu
from dsgd_bench.arrays.kernels import address
from dsgd_bench.arrays.sixteen_bit import slices_of_length
from dsgd_bench.fabric.base import VectorWindow, Wait
from dsgd_bench.fabric.staging_timer import StagingTimer

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric
    from dsgd_bench.fabric.mpi.messages import MpiMessages


StagedPair = tuple[NDArray[Any], NDArray[Any]]
"""A pinned buffer and the GPU vector that it stages."""

MAX_CHUNKS = 64
"""Limit on a vector's chunks, since starting a copy occupies the calling thread."""


class GpuBus:
    """`base.Bus` with a side stream per direction, so that both can be busy at once."""

    def __init__(self, timer: StagingTimer) -> None:
        self._timer = timer
        self._downloads, self._uploads = cuda.SideStream(), cuda.SideStream()

    def chunks(self, x: NDArray[Any], at_least: int = 1) -> Sequence[slice]:
        step = max(memory.CHUNK_BYTES // x.itemsize, -(-x.size // MAX_CHUNKS))
        return slices_of_length(x.size, max(1, min(step, -(-x.size // at_least))))

    def empty_pinned_like(self, x: NDArray[Any]) -> NDArray[Any]:
        return memory.empty_pinned_like(x)

    def downloading(self, values: NDArray[Any], out: NDArray[Any]) -> Wait:
        return self._start_copy(self._downloads, values, out)

    def uploading(self, values: NDArray[Any], out: NDArray[Any]) -> Wait:
        return self._start_copy(self._uploads, values, out)

    def download_chunks(self, x: NDArray[Any], out: NDArray[Any]) -> Iterator[slice]:
        """Start copying all `chunks` of `x` to `out`, and yield each as it arrives."""
        parts = self.chunks(x)
        waits = [self.downloading(x[part], out[part]) for part in parts]
        for part, wait in zip(parts, waits, strict=True):
            wait()
            yield part

    def _start_copy(
        self, stream: cuda.SideStream, values: NDArray[Any], out: NDArray[Any]
    ) -> Wait:
        with self._timer:
            return partial(self._wait, memory.start_side_copy(stream, values, out))

    def _wait(self, wait: Wait) -> None:
        with self._timer:
            wait()


class StagingBuffers:
    """A cache of pinned host buffers, one per staged GPU vector."""

    def __init__(self) -> None:
        self._buffers: dict[tuple[int, int, str], NDArray[Any]] = {}

    def __getitem__(self, x: NDArray[Any]) -> NDArray[Any]:
        """Return the pinned buffer for `x`, with the same size and dtype."""
        key = address(x), x.nbytes, x.dtype.char
        if key not in self._buffers:
            self._buffers[key] = memory.empty_pinned_like(x)
        return self._buffers[key]

    def release(self) -> None:
        """Return all buffers to the pool; no transfer may still use them."""
        self._buffers.clear()


class StagedMessages:
    """`base.Messages` that stages GPU vectors; both ends must stage in the same way.

    A GPU vector is sent as one message per chunk. Host vectors are sent directly.
    """

    def __init__(self, fabric: "MpiFabric") -> None:
        self._messages: MpiMessages = fabric.messages()
        self._bus, self._staging = (
            GpuBus(fabric.ledger.time_staging()),
            StagingBuffers(),
        )
        self._expected: deque[StagedPair | None] = deque()  # one per posted receive
        self._last_upload: Wait | None = None
        self._buffers_in_flight: set[int] = set()

    def send(self, values: NDArray[Any], rank: int) -> None:
        if not on_gpu(values):
            self._messages.send(values, rank)
            return
        host = self._staging[values]
        if host.ctypes.data in self._buffers_in_flight:  # staged for another rank
            parts: Iterable[slice] = self._bus.chunks(values)
        else:
            parts = self._bus.download_chunks(values, host)
        self._buffers_in_flight.add(host.ctypes.data)
        for part in parts:
            self._messages.send(host[part], rank)
            self._upload_arrivals(blocking=False)

    send_words = send

    def receive(self, out: NDArray[Any], rank: int) -> None:
        if not on_gpu(out):
            self._messages.receive(out, rank)
            self._expected.append(None)
            return
        host = self._staging[out]
        for part in self._bus.chunks(out):
            self._messages.receive(host[part], rank)
            self._expected.append((host[part], out[part]))

    def _upload_arrivals(self, *, blocking: bool) -> None:
        """Start uploading the chunks that have arrived, or each one as it arrives."""
        while self._expected and self._messages.complete_receive(blocking=blocking):
            if pair := self._expected.popleft():
                self._last_upload = self._bus.uploading(*pair)

    def arrive(self) -> None:
        self._upload_arrivals(blocking=True)
        if self._last_upload:
            self._last_upload()
            self._last_upload = None

    def wait(self) -> None:
        self.arrive()
        self._messages.wait()
        self._buffers_in_flight.clear()
        self._staging.release()

    def take(self, out: NDArray[Any]) -> tuple[int, int]:
        return self._messages.take(out)

    def close(self) -> None:
        self.wait()
        self._messages.close()


class MappedWindow:
    """`base.VectorWindow` in host memory that is mapped into the GPU's address space.

    `local` is the device view of this rank's memory. Transfers between ranks use host
    memory, so GPU vectors that take part in them are staged.

    Parameters
    ----------
    window : VectorWindow
        The underlying host window; freed together with this one.
    timer : StagingTimer
        Receives the time of the copies.
    """

    def __init__(self, window: VectorWindow, timer: StagingTimer) -> None:
        self._window, self._timer, self._bus = window, timer, GpuBus(timer)
        self.connect = getattr(window, "connect", None)
        self.memory = window.memory
        self._mapped = memory.MappedHostMemory(window.memory)
        self.local: NDArray[Any] = self._mapped.view
        self._staging = StagingBuffers()
        self._pending_copies: dict[tuple[int, int], list[StagedPair]] = {}
        self._readers: dict[int, set[int]] = {}  # buffer -> ranks that still read it

    def within_reach(self, rank: int) -> NDArray[Any] | None:
        return self._window.within_reach(rank)

    def get(self, rank: int, part: slice, out: NDArray[Any]) -> None:
        self._window.get(rank, part, self._receive_buffer(out, rank))

    def getting(self, rank: int, part: slice, out: NDArray[Any]) -> Callable[[], None]:
        if not on_gpu(out):
            return self._window.getting(rank, part, out)
        self.get(rank, part, out)
        return partial(self.flush, rank)

    def fetch(self, rank: int, part: slice, out: NDArray[Any]) -> None:
        self._window.fetch(rank, part, self._receive_buffer(out, rank))

    def put(self, values: NDArray[Any], rank: int, part: slice) -> None:
        self._start_write(self._window.put, values, rank, part)

    def accumulate(self, values: NDArray[Any], rank: int, part: slice) -> None:
        self._start_write(self._window.accumulate, values, rank, part)

    def _receive_buffer(self, out: NDArray[Any], rank: int) -> NDArray[Any]:
        """Return the host buffer that receives for `out`; `flush` copies it over."""
        if not on_gpu(out):
            return out
        host = self._staging[out]
        self._pending_copies.setdefault((get_ident(), rank), []).append((host, out))
        return host

    def _start_write(
        self,
        operation: Callable[[NDArray[Any], int, slice], None],
        values: NDArray[Any],
        rank: int,
        part: slice,
    ) -> None:
        """Start a put or accumulate, in chunks if `values` is on the GPU.

        A vector that is already in flight to another rank cannot have changed, so its
        staging buffer is reused without another copy.
        """
        if not on_gpu(values):
            operation(values, rank, part)
            return
        host = self._staging[values]
        readers = self._readers.setdefault(address(host), set())
        bus = self._bus
        chunks = bus.chunks(values) if readers else bus.download_chunks(values, host)
        readers.add(rank)
        for chunk in chunks:
            target = slice(part.start + chunk.start, part.start + chunk.stop)
            operation(host[chunk], rank, target)

    def flush(self, rank: int) -> None:
        self._window.flush(rank)
        for readers in list(self._readers.values()):
            readers.discard(rank)
        for host, out in self._pending_copies.pop((get_ident(), rank), ()):
            with self._timer:
                arrays.copy(host, out)

    def sync(self) -> None:
        cuda.finish()
        self._window.sync()

    def free(self) -> None:
        cuda.finish()
        self._staging.release()
        del self.local
        self._mapped.close()
        self.memory = np.zeros(0, self.memory.dtype)  # no view may outlive the memory
        self._window.free()

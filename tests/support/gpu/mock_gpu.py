"""Mock CuPy and GPU, for testing the GPU code paths on any machine.

Like CuPy arrays, mock vectors have their own type and cannot be mixed with NumPy
arrays. Computations and in-place copies are queued, as on a CUDA stream, and run when
their thread calls `finish` or reads a value. A vector that is passed to MPI or to
another thread too early therefore contains garbage. Kernels are the host
implementations of the same operations, and IPC memory is host shared memory. It
counts its mappings, because CUDA leaves the freeing of mapped memory undefined.

Only `finish` and reading a value on the host synchronize the stream; a new vector holds
garbage until then. Copies and kernels work on raw pointers on a real GPU, so here they
reject operands of the wrong dtype, size, layout or alignment.
"""

import fcntl
import inspect
import sys
import tempfile
import threading
import types
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from multiprocessing import resource_tracker, shared_memory
from pathlib import Path
from typing import Any, ClassVar

import numpy as np
from numpy.lib.mixins import NDArrayOperatorsMixin
from numpy.typing import NDArray

from dsgd_bench.arrays.buffer_pool import BufferPool
from dsgd_bench.arrays.summed_update import SummedVectors, summed_update

CHUNK_BYTES = 16
"""Chosen small so that test vectors are transferred in several chunks."""

_thread = threading.local()


def _stream() -> list[Callable[[], None]]:
    """Return this thread's queue of pending operations."""
    if not hasattr(_thread, "started"):
        _thread.started = []
    return _thread.started


def finish() -> None:
    """Run this thread's pending operations."""
    pending = _stream()
    while pending:
        pending.pop(0)()


class Vector(NDArrayOperatorsMixin):
    """An array on the mock GPU; operations on it run in each thread's stream order."""

    def __init__(self, values: NDArray[Any]) -> None:
        self.values = values

    def __array_ufunc__(
        self, ufunc: Any, method: str, *inputs: Any, **options: Any
    ) -> Any:
        out, operands = options.pop("out", ()), [*map(_unwrap, inputs)]
        compute = getattr(ufunc, method)
        if out:
            unwrapped = tuple(map(_unwrap, out))
            _stream().append(lambda: compute(*operands, out=unwrapped, **options))
            return out[0]
        return _deferred(lambda: compute(*operands, **options), operands)

    def __array_function__(
        self, function: Any, _types: Any, args: Any, options: Any
    ) -> Any:
        operands = [*map(_unwrap, args)]
        unwrapped = {key: _unwrap(value) for key, value in options.items()}
        if function is np.copyto or options.get("out") is not None:
            _stream().append(lambda: function(*operands, **unwrapped))
            return options.get("out")
        return _deferred(lambda: function(*operands, **unwrapped), operands)

    def __array__(self, *_: Any, **__: Any) -> Any:
        raise TypeError("implicit conversion of a vector on the GPU to NumPy")

    def __getitem__(self, key: Any) -> "Vector":
        keys = key if isinstance(key, tuple) else (key,)
        if not any(each is Ellipsis for each in keys):
            keys = (*keys, ...)  # return a view, even for a single element
        return Vector(self.values[keys])

    def __setitem__(self, key: Any, value: Any) -> None:
        target, source = self[key].values, _unwrap(value)
        if not isinstance(value, Vector) and source == 0 and target.flags.c_contiguous:
            source = target.dtype.type(0)  # CuPy uses memset, so -0.0 loses its sign
        _stream().append(lambda: np.copyto(target, source))

    def __float__(self) -> float:
        finish()
        return float(self.values)

    def __int__(self) -> int:
        return int(self.item())

    def __bool__(self) -> bool:
        return bool(self.item())

    def __len__(self) -> int:
        return len(self.values)

    def __getattr__(self, name: str) -> Any:
        if name in ("size", "shape", "dtype", "nbytes", "ndim", "itemsize", "flags"):
            return getattr(self.values, name)
        raise AttributeError(name)

    @property
    def data(self) -> Any:
        return types.SimpleNamespace(ptr=self.values.ctypes.data)

    @property
    def T(self) -> "Vector":  # noqa: N802 (NumPy's name)
        return Vector(self.values.T)

    def get(self) -> NDArray[Any]:
        finish()
        return self.values.copy()

    def copy(self) -> "Vector":
        return _deferred(self.values.copy, [])

    def view(self, dtype: Any) -> "Vector":
        _check_aligned(self.values, np.dtype(dtype).itemsize)
        return Vector(self.values.view(dtype))

    def fill(self, value: float) -> None:
        self[...] = value

    def item(self) -> Any:
        finish()
        return self.values.item()

    def reshape(self, *shape: Any) -> "Vector":
        return Vector(self.values.reshape(*shape))


def _unwrap(value: Any) -> Any:
    """Unwrap an operand for NumPy; reject NumPy arrays, as CuPy does."""
    if isinstance(value, np.ndarray) and value.ndim:
        raise TypeError("a vector on the host meets one on the GPU")
    if type(value) in (list, tuple):
        return type(value)(map(_unwrap, value))
    if isinstance(value, SummedVectors):
        return SummedVectors(*map(_unwrap, value))
    return value.values if isinstance(value, Vector) else value


def _garbage(shape: tuple[int, ...], dtype: Any) -> NDArray[Any]:
    """Return an array with all bits set, which is NaN in floating-point types."""
    array = np.empty(shape, dtype)
    array.reshape(-1).view(np.uint8)[:] = 0xFF
    return array


def _deferred(compute: Callable[[], Any], operands: list[Any]) -> Any:
    """Return the result of `compute` as a vector that the stream fills in later.

    A first evaluation, on data that may be stale, gives its shape and dtype.
    """
    with np.errstate(all="ignore"):
        sample = compute()
    if isinstance(sample, list):  # views, such as those of np.split
        return [*map(Vector, sample)]
    if not isinstance(sample, np.ndarray | np.generic):  # metadata, such as a shape
        return sample
    arrays = (operand for operand in operands if isinstance(operand, np.ndarray))
    if any(np.may_share_memory(sample, array) for array in arrays):
        return Vector(np.asarray(sample))
    result = _garbage(sample.shape, sample.dtype)
    _stream().append(lambda: np.copyto(result, compute()))
    return Vector(result)


def _check_aligned(array: NDArray[Any], nbytes: int) -> None:
    if array.size and array.ctypes.data % nbytes:
        raise ValueError(f"an address is not aligned to {nbytes} bytes")


def _check_contiguous(*arrays: NDArray[Any]) -> None:
    if not all(array.flags.c_contiguous for array in arrays):
        raise ValueError("a copy or kernel got an array that is not contiguous")


def _check_same_layout(*arrays: NDArray[Any]) -> None:
    """Require contiguous arrays of one dtype and size."""
    _check_contiguous(*arrays)
    if len({array.dtype for array in arrays}) > 1:
        raise TypeError(f"dtypes differ: {[array.dtype.name for array in arrays]}")
    if len({array.size for array in arrays}) > 1:
        raise ValueError(f"sizes differ: {[array.size for array in arrays]}")


def _check_kernel_operands(name: str, operands: list[Any]) -> None:
    """Check the preconditions that the real kernels assume without checking."""
    arrays = [operand for operand in operands if isinstance(operand, np.ndarray)]
    _check_contiguous(*arrays)
    word_bytes = 2 if name.endswith(("_half", "_bfloat16", "_rounded")) else 4
    for array in arrays:  # encoded bytes are read as words
        _check_aligned(array, max(array.itemsize, word_bytes))
    vectors = [array for array in arrays if array.dtype != np.uint8]
    if any(vector.dtype.char not in "fd" for vector in vectors):
        raise TypeError("kernels exist for float32 and float64 only")
    if name == "debias":  # the weight has one element
        _check_same_layout(vectors.pop(1), np.empty(1, vectors[0].dtype))
    _check_same_layout(*vectors)


def _write_largest(x: Any, encoded: Any, count: int, workspace: Any) -> None:
    """Select on the host, which unlike a GPU needs a workspace."""
    from dsgd_bench.arrays import codecs

    workspace = codecs.allocate_selection_workspace(x, count)
    codecs.codec_kernels(x).write_largest(x, encoded, count, workspace)


def _sixteen_bit_kernel(method: str) -> Callable[..., None]:
    def run(name: str, *operands: Any) -> None:
        from dsgd_bench.arrays.sixteen_bit import SixteenBitFormat

        like = next(x for x in operands if x.dtype != np.uint8)
        getattr(SixteenBitFormat(name, like), method)(*operands)

    return run


_OTHER_KERNELS = {
    "write_largest": _write_largest,
    "summed_update": summed_update,
    "extract_rounded": _sixteen_bit_kernel("extract"),
    "replace_rounded": _sixteen_bit_kernel("replace_rounded"),
    "average_rounded": _sixteen_bit_kernel("average_pair"),
}


class Kernels:
    """The host implementations of the kernels, by name."""

    def __getattr__(self, name: str) -> Callable[..., None]:
        from dsgd_bench import arrays
        from dsgd_bench.arrays import gossip_step, host_codecs, one_step_delay, updates

        host_function = (
            _OTHER_KERNELS.get(name)
            or getattr(host_codecs, name, None)
            or getattr(updates, name, None)
            or getattr(gossip_step, name, None)
            or getattr(one_step_delay, name, None)
            or getattr(arrays, name)
        )

        def launch(*operands: Any) -> None:
            unwrapped = [*map(_unwrap, operands)]
            _check_kernel_operands(name, unwrapped)
            if name == "compensate_adaptively":  # the host adds the constant itself
                unwrapped[-1] = unwrapped[-1][:2]
            scratch = inspect.signature(host_function).parameters.get("scratch")
            if scratch is not None:
                pair = scratch.annotation is updates.ScratchPair
                make = updates.ScratchPair.like if pair else arrays.Scratch
                like = unwrapped[1] if name in ("axpy", "accumulate") else unwrapped[0]
                unwrapped.append(make(like[0] if isinstance(like, tuple) else like))
            lock = interprocess_lock if name == "accumulate" else nullcontext
            _stream().append(lambda: _run_locked(lock, host_function, unwrapped))

        return launch


def _run_locked(lock: Any, work: Callable[..., None], operands: list[Any]) -> None:
    with lock():
        work(*operands)


@contextmanager
def interprocess_lock() -> Iterator[None]:
    """Exclude other processes, because additions on a GPU are atomic."""
    with (Path(tempfile.gettempdir()) / "dsgd-bench-stand-in.lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


class SideStream:
    """A stream of operations that each advance only when an event is polled.

    An operation is a function that returns whether it has completed.
    """

    by_handle: ClassVar[dict[int, "SideStream"]] = {}

    def __init__(self) -> None:
        self.handle = len(self.by_handle) + 1
        self.by_handle[self.handle] = self
        self.pending: list[Callable[[], bool]] = []
        self._completed = 0

    def follow(self) -> None:
        finish()

    def record(self) -> Callable[[], bool]:
        position = self._completed + len(self.pending)

        def done() -> bool:
            while self._completed < position and self.pending[0]():
                self.pending.pop(0)
                self._completed += 1
            return self._completed >= position

        return done


class Gpu:
    """A mock GPU. Ranks that pass the same `number` share it."""

    kind = "cuda"
    xp = np
    has_graphs = True

    def __init__(self, number: int = 0) -> None:
        self.number, self.identifier = number, f"mock:{number}"

    def has_atomics_with(self, number: int) -> bool:
        return True

    def use(self) -> None:
        """Do nothing."""

    def use_nonblocking_stream(self) -> None:
        """Do nothing: no thread's mock stream waits for another."""

    def put(self, values: Any) -> Vector:
        return _deferred(np.array(values).copy, [])

    def finish(self) -> None:
        finish()

    def record_work(self) -> Callable[[], None]:
        return record_work()

    def free_unused_memory(self) -> None:
        _PINNED_POOL.free_unused()


def record_work() -> Callable[[], None]:
    finish()
    return lambda: None


def watch_work() -> Callable[[], bool]:
    finish()
    return lambda: True


def copy_from_host(values: NDArray[Any], out: Vector) -> None:
    start_copy(values.copy(), out)


def _memory(x: Any) -> NDArray[Any]:
    return x.values if isinstance(x, Vector) else x


def start_copy(values: Any, out: Any) -> None:
    source, target = _memory(values), _memory(out)
    _check_same_layout(source, target)
    _stream().append(lambda: np.copyto(target.reshape(-1), source.reshape(-1)))


def copy(values: Any, out: Any) -> None:
    start_copy(values, out)
    finish()


_HOST_BLOCKS: dict[int, NDArray[np.uint8]] = {}


def _allocate_host(nbytes: int) -> int:
    block = np.empty(nbytes, np.uint8)
    _HOST_BLOCKS[block.ctypes.data] = block
    return int(block.ctypes.data)


_PINNED_POOL = BufferPool(_allocate_host, _HOST_BLOCKS.__delitem__)


def empty_pinned_like(like: Any) -> NDArray[Any]:
    values = _PINNED_POOL.empty(like.size, like.dtype)
    values.view(np.uint8).fill(0xFF)  # NaN in every floating-point format
    return values


def start_side_copy(stream: SideStream, values: Any, out: Any) -> Callable[[], None]:
    """Upload at once, but deliver a download only when a thread waits for it."""
    if isinstance(out, Vector):
        copy(values, out)
        return finish
    _check_same_layout(values.values, out)
    undelivered, lock = [values.get()], threading.Lock()

    def wait() -> None:
        with lock:
            if undelivered:
                np.copyto(out, undelivered.pop())

    return wait


class MappedHostMemory:
    def __init__(self, memory: NDArray[Any]) -> None:
        _check_contiguous(memory)
        self.view = Vector(memory)

    def close(self) -> None:
        del self.view


HEADER_BYTES = 256
"""Bytes before an IPC vector, whose first word counts the vector's mappings."""


def _add_mappings(memory: shared_memory.SharedMemory, change: int) -> int:
    with interprocess_lock():
        count = int.from_bytes(memory.buf[:8], "little") + change
        memory.buf[:8] = count.to_bytes(8, "little")
    return count


class IpcVector:
    def __init__(self, length: int, dtype: Any) -> None:
        size = HEADER_BYTES + max(1, length) * np.dtype(dtype).itemsize
        self._memory = shared_memory.SharedMemory(create=True, size=size)
        self.vector = Vector(np.ndarray(length, dtype, self._memory.buf, HEADER_BYTES))
        self.vector.fill(0)
        finish()
        self.handle = self._memory.name.encode()

    def close(self) -> None:
        mappings = _add_mappings(self._memory, 0)
        del self.vector
        self._memory.unlink()
        _close_segment(self._memory)
        assert not mappings, "memory was freed while a peer maps it"


class PeerIpcVector:
    def __init__(self, handle: bytes, length: int, dtype: Any) -> None:
        self._memory = shared_memory.SharedMemory(handle.decode())
        # only the creator may unlink the segment
        resource_tracker.unregister(f"/{self._memory.name}", "shared_memory")
        self.vector = Vector(np.ndarray(length, dtype, self._memory.buf, HEADER_BYTES))
        _add_mappings(self._memory, 1)

    def close(self) -> None:
        del self.vector
        _add_mappings(self._memory, -1)
        _close_segment(self._memory)


def _close_segment(memory: shared_memory.SharedMemory) -> None:
    try:
        memory.close()
    except BufferError:  # a view still exists; the process will exit soon
        memory.close = lambda: None  # type: ignore[method-assign]


def install() -> None:
    """Install the mock in the CuPy adapter modules."""
    from dsgd_bench import arrays

    cuda, memory = (
        types.ModuleType(f"dsgd_bench.arrays.{name}") for name in ("cuda", "memory")
    )
    names = (
        "Gpu SideStream finish record_work watch_work copy start_copy copy_from_host"
    )
    cuda.cupy_version = lambda: "14.2.0"
    cuda.blas = lambda: types.SimpleNamespace(
        matmul=lambda a, b, out, _: np.matmul(a, b, out=out)
    )
    for name in names.split():
        setattr(cuda, name, globals()[name])
    setattr(cuda, "kernels", Kernels)  # noqa: B010 (mypy knows no such attribute)
    for name in (
        *("CHUNK_BYTES", "empty_pinned_like", "start_side_copy"),
        *("MappedHostMemory", "IpcVector", "PeerIpcVector"),
    ):
        setattr(memory, name, globals()[name])
    for module in (cuda, memory):
        sys.modules[module.__name__] = module
        setattr(arrays, module.__name__.rpartition(".")[2], module)


@contextmanager
def installed() -> Iterator[None]:
    """Install the mock temporarily, in a process that also runs other tests."""
    from dsgd_bench import arrays

    def unload() -> dict[str, types.ModuleType]:
        arrays.gpu_kernels.cache_clear()
        prefixes = tuple(
            f"dsgd_bench.{name}"
            for name in ("arrays.cuda.", "arrays.memory.", "fabric.gpu.")
        )
        names = [name for name in sys.modules if f"{name}.".startswith(prefixes)]
        # like NCCL itself, its adapter has per-process state, and needs no mock GPU
        names = [name for name in names if not name.endswith(".nccl_library")]
        for name in ("cuda", "memory"):
            vars(arrays).pop(name, None)
        return {name: sys.modules.pop(name) for name in names}

    before = unload()
    install()
    try:
        yield
    finally:
        _stream().clear()
        unload()
        sys.modules.update(before)
        for name, module in before.items():
            parent, _, child = name.rpartition(".")
            setattr(sys.modules[parent], child, module)


GPU_AWARE_CALLS = ("Allreduce", "Allgather", "Alltoall", "Isend", "Irecv")
"""The fabric's calls that CUDA-aware Open MPI supports; ``Iallreduce`` is not one."""


def make_gpu_aware(fabric: Any) -> None:
    """Make an `MpiFabric` act as if its library were CUDA-aware Open MPI.

    `GPU_AWARE_CALLS` accept mock GPU vectors, without synchronizing the stream. Any
    other MPI call raises a TypeError on one.
    """
    from mpi4py import MPI

    def accepting_vectors(name: str) -> Callable[..., Any]:
        def call(comm: Any, *args: Any, **options: Any) -> Any:
            return getattr(MPI.Intracomm, name)(comm, *map(_memory, args), **options)

        return call

    methods = {name: accepting_vectors(name) for name in GPU_AWARE_CALLS}
    fabric.comm = type("GpuAwareComm", (MPI.Intracomm,), methods)(fabric.comm)
    fabric.all_reduces.comm = fabric.comm
    fabric.reports_cuda_support = lambda: True

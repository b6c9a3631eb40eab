"""CuPy adapter, with one GPU per process and one CUDA stream per thread.

The training thread uses CUDA's per-thread default stream, and each helper thread a
non-blocking stream, so its copies overlap with the gradient computation. A thread must
synchronize its stream before it passes data to MPI, another thread or another process.

CuPy's ROCm build has the same interface; see `gpu_platforms` for the differences.
"""

import ctypes
import os
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
from numpy.typing import ArrayLike, NDArray

from dsgd_bench.arrays import convnet, hip
from dsgd_bench.arrays.blas import PRECISIONS, Blas
from dsgd_bench.arrays.buffer_pool import BufferPool
from dsgd_bench.arrays.convnet import ConvKernels
from dsgd_bench.arrays.cublas import Cublas, find_loaded_library
from dsgd_bench.arrays.cuda_environment import (
    advise_on_missing_gpu,
    check_pytorch,
    check_single_cupy,
    missing_cupy_error,
    prepare_environment,
)
from dsgd_bench.arrays.gpu_platforms import CUDA, OUT_OF_MEMORY, ROCM
from dsgd_bench.arrays.kernels import (
    SOURCE_FILES,
    KernelLauncher,
    Kernels,
    address,
    compiler_options,
    name_expressions,
)
from dsgd_bench.arrays.vectors import Device
from dsgd_bench.errors import ConfigError, GpuError, GpuMemoryError

MPS_PIPE_DIRECTORY = "/tmp/nvidia-mps"
"""Default pipe directory of NVIDIA's Multi-Process Service (MPS)."""

DRIVER_RELEASE = Path("/sys/module/nvidia/version")
"""The release of NVIDIA's driver, which can change without its API version."""

LAYERS_SOURCE = Path(__file__).with_name("layers.cu")

MAX_STAGED_BYTES = 2**16
"""Largest array for ``cupy.array``, whose pinned copy would stay in CuPy's pool."""

HOST_ALLOC_PORTABLE = 1
P2P_NATIVE_ATOMICS = 3

MIN_BFLOAT16_CAPABILITY = 80
"""Minimum compute capability for TF32 and bfloat16 matrix products."""

prepare_environment()
check_single_cupy()
try:
    import cupy
    import cupyx
except ImportError as error:
    _cause = " ".join(str(error.__cause__ or error).split())  # CuPy adds a page of text
    raise missing_cupy_error(_cause) from None

PLATFORM = ROCM if cupy.cuda.runtime.is_hip else CUDA


def cupy_version() -> str:
    """Return the version of the loaded CuPy."""
    return str(cupy.__version__)


def describe_driver() -> dict[str, int | str]:
    """Return the driver's API version and its kernel module's release, where known."""
    release = ""
    with suppress(OSError):
        release = DRIVER_RELEASE.read_text(encoding="utf-8").strip()
    return {"driver": cupy.cuda.runtime.driverGetVersion(), "driver_release": release}


def has_status(error: BaseException, status: int) -> bool:
    """Return whether `error` is one of the GPU's runtime or driver, with `status`."""
    kinds = cupy.cuda.runtime.CUDARuntimeError, cupy.cuda.driver.CUDADriverError
    return isinstance(error, kinds) and getattr(error, "status", None) == status


@contextmanager
def explain_pinning_failure(nbytes: int) -> Iterator[None]:
    """Report a lack of memory as the host's; its status is the same as the GPU's."""
    try:
        yield
    except RuntimeError as error:
        if not has_status(error, OUT_OF_MEMORY):
            raise
        raise GpuError(
            f"{os.uname().nodename} cannot page-lock {_format_gib(nbytes)} of host "
            f"memory ({error}): give the job more host memory (Slurm's --mem), or use "
            "fewer ranks per node"
        ) from None


def _allocate_pinned(nbytes: int) -> int:
    with explain_pinning_failure(nbytes):
        return int(cupy.cuda.runtime.hostAlloc(nbytes, HOST_ALLOC_PORTABLE))


def _free_pinned(start: int) -> None:
    cupy.cuda.runtime.freeHost(start)


PINNED_POOL = BufferPool(_allocate_pinned, _free_pinned)


def empty_pools() -> None:
    """Free the unused blocks of the current GPU's pool, and those of pinned memory."""
    cupy.get_default_memory_pool().free_all_blocks()
    cupy.get_default_pinned_memory_pool().free_all_blocks()
    PINNED_POOL.free_unused()


class Gpu(Device):
    """One GPU of this host; see `Device` for the methods.

    Parameters
    ----------
    local_rank : int
        Node-local rank.
    precision : str
        Precision of float32 matrix products: ``"float32"``, ``"tf32"`` or
        ``"bfloat16"``. Accumulation is always in float32. PyTorch's built-in models
        also accept ``"mixed"``.

    Attributes
    ----------
    number : int
        Device index among the GPUs visible to this process.
    sharing : int
        Number of ranks that share this GPU, as passed to `limit_memory`.

    Raises
    ------
    ConfigError
        If there is no GPU, it does not support the precision, or CuPy does not match
        the driver or PyTorch.
    GpuError
        If ROCm's compiler is missing.
    """

    kind = "cuda"
    xp = cupy
    has_graphs = PLATFORM.has_graphs

    def __init__(self, local_rank: int = 0, precision: str = "float32") -> None:
        check_pytorch(PLATFORM)
        self.number = local_rank % count_gpus()
        self.sharing = 1
        self.precision = precision
        self._thread = threading.local()
        self.use()
        self._check_precision()
        if PLATFORM is ROCM:  # CuPy's own kernels need a compiler that no wheel brings
            with explain_toolkit_failure():
                cupy.ones(1, "float32")

    @property
    def identifier(self) -> str:
        """PCI bus ID. Ranks on one host with the same ID share the GPU."""
        return str(cupy.cuda.Device(self.number).pci_bus_id)

    def has_atomics_with(self, number: int) -> bool:
        """Return whether the driver has atomic operations on a peer's memory."""
        if PLATFORM is ROCM:  # only the self-test of IPC decides
            return True
        query = ctypes.CDLL(find_loaded_library("libcuda.so")).cuDeviceGetP2PAttribute
        value = ctypes.c_int(0)
        status = query(ctypes.byref(value), P2P_NATIVE_ATOMICS, self.number, number)
        return not status and bool(value.value)

    def limit_memory(self, ranks: int, share: float) -> None:
        """Limit this rank's memory pool to ``share / ranks`` of the GPU's memory."""
        self.sharing = ranks
        _, total = cupy.cuda.runtime.memGetInfo()
        cupy.get_default_memory_pool().set_limit(size=int(share * total / ranks))

    def free_unused_memory(self) -> None:
        """Free the unused blocks of the pools of GPU memory and pinned memory."""
        empty_pools()

    def available_memory(self) -> int:
        """Return the bytes that this rank can still allocate."""
        self.free_unused_memory()
        pool = cupy.get_default_memory_pool()
        share: int = cupy.cuda.runtime.memGetInfo()[0] // self.sharing
        limit: int = pool.get_limit()
        return min(share, limit - int(pool.used_bytes())) if limit else share

    def _check_precision(self) -> None:
        if self.precision in ("mixed", "float16"):  # every GPU supports this autocast
            return
        if self.precision not in PRECISIONS:
            raise ConfigError(
                f"unknown precision {self.precision!r}; use one of: "
                f"{', '.join(PRECISIONS)}"
            )
        if PLATFORM is ROCM:
            return
        capability = int(cupy.cuda.Device(self.number).compute_capability)
        if self.precision != "float32" and capability < MIN_BFLOAT16_CAPABILITY:
            raise ConfigError(
                f"GPU {self.number} has compute capability {capability / 10}, but "
                f"{self.precision} needs {MIN_BFLOAT16_CAPABILITY / 10}: use float32"
            )

    def use(self) -> None:
        cupy.cuda.Device(self.number).use()
        # A script that imports CuPy before `prepare_environment` has the legacy stream.
        if PLATFORM is CUDA and not current_stream():
            cupy.cuda.Stream.ptds.use()

    def use_nonblocking_stream(self) -> None:
        """Like `use`, and give the thread a stream that never waits for another.

        The per-thread default stream waits for the legacy stream, on which a user's
        PyTorch code queues whole forward and backward passes.
        """
        self.use()
        if not hasattr(self._thread, "stream"):
            self._thread.stream = cupy.cuda.Stream(non_blocking=True)
            self._thread.stream.use()

    def put(self, values: ArrayLike) -> NDArray[Any]:
        host = np.asarray(values)
        if host.nbytes <= MAX_STAGED_BYTES or not host.flags.c_contiguous:
            return cupy.array(host)  # type: ignore[no-any-return]
        out: NDArray[Any] = cupy.empty(host.shape, host.dtype)
        copy(host, out)
        return out

    def finish(self) -> None:
        finish()

    def record_work(self) -> Callable[[], None]:
        return record_work()

    def describe(self) -> dict[str, Any]:
        """Return details of the GPU and its platform for the provenance record."""
        runtime = cupy.cuda.runtime
        properties = runtime.getDeviceProperties(self.number)
        return {
            "name": properties["name"].decode(),
            "platform": PLATFORM.name,
            "architecture": _format_architecture(properties),
            "number": self.number,
            "pci": self.identifier,
            "memory": properties["totalGlobalMem"],
            "ranks": self.sharing,
            "mps": PLATFORM is CUDA and _is_mps_running(),
            "cupy": cupy.__version__,
            "runtime": runtime.runtimeGetVersion(),
            **describe_driver(),
        }

    @contextmanager
    def catch_out_of_memory(self, rank: int) -> Iterator[None]:
        """Convert out-of-memory errors to a `GpuMemoryError` that names `rank`."""
        try:
            yield
        except Exception as error:
            if not _is_memory_error(error):
                raise
            free, total = cupy.cuda.runtime.memGetInfo()
            limit = cupy.get_default_memory_pool().get_limit()
            raise GpuMemoryError(
                f"rank {rank} ran out of memory on GPU {self.number}: {error}; "
                f"{_format_gib(free)} of {_format_gib(total)} are free and the "
                f"rank's limit is {_format_gib(limit)}: use a smaller batch or model, "
                "or fewer ranks per GPU"
            ) from None


MEMORY_ERRORS = (cupy.cuda.memory.OutOfMemoryError, GpuMemoryError)
"""Errors of CuPy's and PyTorch's pools, which IPC windows and kernels' code bypass."""


def _is_memory_error(error: Exception) -> bool:
    """Return whether a GPU allocation failed, in a pool or in the driver."""
    return isinstance(error, MEMORY_ERRORS) or has_status(error, OUT_OF_MEMORY)


def count_gpus() -> int:
    """Return the number of GPUs visible to this process."""
    runtime = cupy.cuda.runtime
    try:
        return int(runtime.getDeviceCount())
    except runtime.CUDARuntimeError as error:
        if PLATFORM is CUDA:
            _check_cuda_driver()
        raise ConfigError(
            f"compute.device is 'cuda', but {os.uname().nodename} has no GPU that "
            f"this process can use ({error}): {advise_on_missing_gpu(PLATFORM)}"
        ) from None


def list_gpus() -> list[str]:
    """Return the PCI bus ID of each visible GPU, without creating a context on any."""
    return [str(cupy.cuda.Device(number).pci_bus_id) for number in range(count_gpus())]


def _check_cuda_driver() -> None:
    """Reject a driver for an older major version of CUDA than CuPy's."""
    runtime = cupy.cuda.runtime
    supported, needed = runtime.driverGetVersion(), runtime.runtimeGetVersion()
    if supported and supported < needed - needed % 1000:
        raise ConfigError(
            f"compute.device is 'cuda', but the driver of {os.uname().nodename} "
            f"supports CUDA up to {CUDA.format_version(supported)} and the installed "
            f"CuPy needs {CUDA.format_version(needed)}: install the CuPy build for "
            "the driver ([cuda12] or [cuda13]), or a newer driver"
        ) from None


@contextmanager
def explain_toolkit_failure() -> Iterator[None]:
    """Convert a failure to compile kernels or to load a library to a `GpuError`."""
    try:
        yield
    except GpuError:
        raise
    except Exception as error:
        if _is_memory_error(error):
            raise
        cause = " ".join(str(error).split())
        raise GpuError(
            f"CuPy cannot compile or run kernels ({cause}): {PLATFORM.toolkit_hint}"
        ) from None


def _is_mps_running() -> bool:
    """Return whether NVIDIA MPS is running. Without it, ranks time-slice the GPU."""
    folder = os.environ.get("CUDA_MPS_PIPE_DIRECTORY", MPS_PIPE_DIRECTORY)
    return (Path(folder) / "control").exists()


def _format_architecture(properties: dict[str, Any]) -> str:
    if PLATFORM is ROCM:
        return str(properties["gcnArchName"].decode())
    return f"compute capability {properties['major']}.{properties['minor']}"


def _format_gib(nbytes: int) -> str:
    return f"{nbytes / 2**30:.3g} GiB"


def finish() -> None:
    """Synchronize this thread's stream."""
    cupy.cuda.get_current_stream().synchronize()


def start_copy(values: NDArray[Any], out: NDArray[Any]) -> None:
    """Queue a copy of `values` to `out` on this thread's stream; see `finish`."""
    cupy.cuda.runtime.memcpyAsync(
        address(out),
        address(values),
        values.nbytes,
        cupy.cuda.runtime.memcpyDefault,
        cupy.cuda.get_current_stream().ptr,
    )


def copy(values: NDArray[Any], out: NDArray[Any]) -> None:
    """Copy `values` to `out`; see `dsgd_bench.arrays.copy`."""
    start_copy(values, out)
    finish()


def current_stream() -> int:
    """Return the handle of this thread's stream."""
    return int(cupy.cuda.get_current_stream().ptr)


def order_streams(earlier: int, later: int) -> None:
    """Let future work on the stream `later` wait for the work queued on `earlier`."""
    event = cupy.cuda.Event(disable_timing=True)
    event.record(SimpleNamespace(ptr=earlier))  # it may be another library's stream
    cupy.cuda.runtime.streamWaitEvent(later, event.ptr)


def record_work() -> Callable[[], None]:
    """Return a function that lets its caller's stream follow this thread's."""
    event = cupy.cuda.Event(disable_timing=True)
    event.record()
    return lambda: cupy.cuda.runtime.streamWaitEvent(current_stream(), event.ptr)


def watch_work() -> Callable[[], bool]:
    """Return a function that polls whether this thread's queued work has finished."""
    event = cupy.cuda.Event(disable_timing=True)
    event.record()
    return lambda: bool(event.done)


class SideStream:
    """A CUDA stream that does not synchronize implicitly with any other.

    Attributes
    ----------
    handle : int
        The ``cudaStream_t``, for libraries that queue work on the stream.
    """

    def __init__(self) -> None:
        self._stream = cupy.cuda.Stream(non_blocking=True)
        self.handle = int(self._stream.ptr)

    def record(self) -> Callable[[], bool]:
        """Return a function that polls whether the work queued so far has finished."""
        with self.current():
            return watch_work()

    def follow(self) -> None:
        """Let this stream wait for the work that the calling thread has queued."""
        order_streams(current_stream(), self.handle)

    def join(self) -> None:
        """Let the calling thread's stream wait for the work queued on this one."""
        order_streams(self.handle, current_stream())

    @contextmanager
    def current(self) -> Iterator[None]:
        """Make this the calling thread's stream within a block."""
        previous = cupy.cuda.get_current_stream()
        self._stream.use()
        try:
            yield
        finally:
            previous.use()


class _StagingBuffer:
    """Pinned staging buffer for a host-to-device copy.

    Without staging, the driver could read the caller's memory after the call returns.
    """

    def __init__(self, nbytes: int) -> None:
        self.memory: NDArray[np.uint8] = cupyx.empty_pinned(nbytes, np.uint8)
        self.transferred = cupy.cuda.Event(disable_timing=True)


class _StagingBuffers(threading.local):
    """Per-thread double buffer: one slot is filled while the other is transferred."""

    def __init__(self) -> None:
        self.buffers: list[_StagingBuffer] = []

    def acquire(self, nbytes: int) -> _StagingBuffer:
        """Return a slot of at least `nbytes` bytes, waiting until it is free."""
        if len(self.buffers) < 2:
            self.buffers.append(_StagingBuffer(nbytes))
            return self.buffers[-1]
        buffer = self.buffers.pop(0)
        buffer.transferred.synchronize()
        if buffer.memory.nbytes < nbytes:
            buffer = _StagingBuffer(nbytes)
        self.buffers.append(buffer)
        return buffer


_STAGING_BUFFERS = _StagingBuffers()


def copy_from_host(values: NDArray[Any], out: NDArray[Any]) -> None:
    """Queue a copy of host `values` to `out`; see `arrays.copy_from_host`."""
    if not values.size:
        return
    buffer = _STAGING_BUFFERS.acquire(values.nbytes)
    staged = buffer.memory[: values.nbytes].view(values.dtype)
    np.copyto(staged, values.reshape(-1))
    stream = cupy.cuda.get_current_stream()
    cupy.cuda.runtime.memcpyAsync(
        address(out),
        address(staged),
        values.nbytes,
        cupy.cuda.runtime.memcpyHostToDevice,
        stream.ptr,
    )
    buffer.transferred.record(stream)


def _load_module(
    files: Iterable[Path], options: tuple[str, ...], expressions: Iterable[str]
) -> Callable[[str], KernelLauncher]:
    """Return the function that looks up a kernel of `files`, and compiles them once."""
    module = cupy.RawModule(
        code="".join(path.read_text(encoding="utf-8") for path in files),
        options=options,
        name_expressions=tuple(expressions),
    )

    def lookup(expression: str) -> KernelLauncher:
        with explain_toolkit_failure():
            return module.get_function(expression).kernel  # type: ignore[no-any-return]

    return lookup


@cache
def kernels() -> Kernels:
    """Return the kernels of this process's GPU; see `Kernels.compile_all`."""
    lookup = _load_module(SOURCE_FILES, compiler_options(PLATFORM), name_expressions())
    return Kernels(lookup, cupy.empty)


@cache
def conv_kernels() -> ConvKernels:
    """Return this process's feature map kernels, which are compiled on first use."""
    options, expressions = convnet.COMPILER_OPTIONS, convnet.name_expressions()
    return ConvKernels(_load_module([LAYERS_SOURCE], options, expressions), kernels())


@cache
def blas() -> Blas:
    """Return the `Blas` instance for this process's GPU."""
    if PLATFORM is ROCM:
        with explain_toolkit_failure():
            library = hip.open_linked_libraries(hip.BLAS_EXTENSION)
        return Blas(kernels(), hip.Hipblas(library, current_stream))
    cupy.cuda.device.get_cublas_handle()  # loads the library
    return Blas(
        kernels(), Cublas(current_stream, lambda nbytes: cupy.empty(nbytes, "uint8"))
    )


def compile_all() -> None:
    """Compile all kernels and initialize the BLAS library before timing starts."""
    kernels().compile_all()
    conv_kernels().compile_all()
    ones = cupy.ones((1, 1), "float32")
    blas().matmul(ones, ones, cupy.empty_like(ones), "float32")
    finish()


class CaptureError(Exception):
    """CUDA graph capture failed."""


def capture_graph(work: Callable[[], None]) -> Any:
    """Capture the GPU operations of `work` in a CUDA graph, without running them.

    Raises
    ------
    CaptureError
        If an operation does not support stream capture.
    """
    stream = cupy.cuda.get_current_stream()
    capture_errors = (
        NotImplementedError,
        RuntimeError,
        cupy.cuda.runtime.CUDARuntimeError,
    )
    try:
        stream.begin_capture()
        try:
            work()
        finally:
            graph = stream.end_capture()
    except capture_errors as error:
        raise CaptureError(str(error)) from error
    return graph


def launch_graph(graph: Any) -> None:
    """Launch a captured CUDA graph on this thread's stream."""
    graph.launch(cupy.cuda.get_current_stream())


class AllocationTracker(cupy.cuda.MemoryHook):  # type: ignore[misc]
    """Context manager that tracks this thread's GPU allocations.

    Attributes
    ----------
    count : int
        Number of allocations.
    peak : int
        Peak number of bytes in use, relative to the start.
    """

    name = "dsgd-bench allocations"

    def __init__(self) -> None:
        self._pool = cupy.get_default_memory_pool()
        self._initial_bytes = self._pool.used_bytes()
        self.count = self.peak = 0

    def malloc_postprocess(self, **_: Any) -> None:
        """Record one allocation. CuPy calls this hook."""
        self.count += 1
        self.peak = max(self.peak, self._pool.used_bytes() - self._initial_bytes)


def describe() -> dict[str, str]:
    """Return human-readable descriptions of the GPU and its platform's versions."""
    device = cupy.cuda.Device()
    properties = cupy.cuda.runtime.getDeviceProperties(device.id)
    version = cupy.cuda.runtime.runtimeGetVersion()
    driver = cupy.cuda.runtime.driverGetVersion()
    return {
        "GPU": f"{properties['name'].decode()}, {_format_architecture(properties)}, "
        f"{properties['multiProcessorCount']} multiprocessors",
        PLATFORM.name: f"runtime {PLATFORM.format_version(version)}, "
        f"driver for {PLATFORM.format_version(driver)}, CuPy {cupy.__version__}",
        **({"Note": PLATFORM.fallbacks} if PLATFORM.fallbacks else {}),
    }

"""Vector operations and transfers that dispatch to C, NumPy or the GPU."""

from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays.compiled import host_kernels
from dsgd_bench.arrays.vectors import HOST, Array, Device, Scratch, blocks, on_gpu

if TYPE_CHECKING:
    from dsgd_bench.arrays.kernels import Kernels


def get_device(kind: str, local_rank: int = 0, precision: str = "float32") -> Device:
    """Return the compute device: the host or one of its GPUs.

    Parameters
    ----------
    kind : str
        ``"cpu"`` or ``"cuda"``.
    local_rank : int
        Node-local rank. Ranks are assigned to GPUs round-robin.
    precision : str
        Precision of float32 matrix products on a GPU: ``"float32"``, ``"tf32"`` or
        ``"bfloat16"``.

    Raises
    ------
    ConfigError
        If no suitable GPU exists, or CuPy is missing or incompatible with the driver.
    """
    if kind == "cpu":
        return HOST
    from dsgd_bench.arrays import cuda

    return cuda.Gpu(local_rank, precision)


def finish(x: NDArray[Any]) -> None:
    """Wait for all work that this thread has queued on the device of `x`."""
    if not isinstance(x, np.ndarray):  # `on_gpu`, inlined because every step calls it
        from dsgd_bench.arrays import cuda

        cuda.finish()


def record_work(x: NDArray[Any]) -> Callable[[], None]:
    """Return a function that orders its caller after this thread's work on a device.

    Unlike `finish`, neither call makes the host wait for the device of `x`.
    """
    if not on_gpu(x):
        return lambda: None
    from dsgd_bench.arrays import cuda

    return cuda.record_work()


def to_host(x: NDArray[Any]) -> NDArray[Any]:
    """Return `x` if it is on the host, or else make a blocking copy to the host."""
    return x.get() if on_gpu(x) else x  # type: ignore[attr-defined]


def copy(values: NDArray[Any], out: NDArray[Any]) -> None:
    """Copy `values` to `out`, on or between any devices, and block until done.

    Both arrays must be contiguous and have the same dtype and size. GPU arrays must be
    owned by this process or mapped into it.
    """
    if not on_gpu(values) and not on_gpu(out):
        np.copyto(out, values)
        return
    from dsgd_bench.arrays import cuda

    cuda.copy(values, out)


def copy_from_host(values: NDArray[Any], out: NDArray[Any]) -> None:
    """Queue a copy of host `values` to `out`, ordered with this thread's kernels.

    The caller may modify `values` as soon as this function returns.
    """
    if not on_gpu(out):
        np.copyto(out, values)
        return
    from dsgd_bench.arrays import cuda

    cuda.copy_from_host(values, out)


@cache
def gpu_kernels() -> "Kernels":
    """Return the GPU kernels of this process, which are compiled on first use."""
    from dsgd_bench.arrays import cuda

    return cuda.kernels()


def axpy(a: float, x: Array, y: Array, scratch: Scratch) -> None:
    """Compute ``y <- y + a x`` in place."""
    if on_gpu(y):
        gpu_kernels().axpy(a, x, y)
        return
    if host_kernels.axpy(a, x, y):
        return
    for part in blocks(y):
        ax = scratch[part]
        np.multiply(x[part], a, out=ax)
        y_block = y[part]
        y_block += ax


def average(x: Array, y: Array) -> None:
    """Compute ``y <- (x + y) / 2`` in place."""
    if on_gpu(y):
        gpu_kernels().average(x, y)
        return
    if host_kernels.average(x, y):
        return
    np.add(x, y, out=y)
    y *= 0.5

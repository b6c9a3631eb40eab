"""Direct ctypes binding to cuBLAS, which allows CUDA graph capture.

CuPy 14 rejects cuBLAS calls during stream capture, although cuBLAS supports them if it
has a preallocated workspace. This module calls the library that CuPy has loaded, with
one handle and workspace per thread.
"""

import ctypes
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

from numpy.typing import NDArray

from dsgd_bench.arrays.cuda_environment import MEMORY_MAPS, list_loaded_libraries
from dsgd_bench.arrays.gpu_platforms import CUPY_VERSIONS
from dsgd_bench.arrays.kernels import address
from dsgd_bench.errors import ConfigError

WORKSPACE_BYTES = 32 * 1024**2
"""cuBLAS workspace size that NVIDIA recommends for its largest GPUs."""

GEMM_ARGTYPES = (
    *(ctypes.c_void_p, ctypes.c_int, ctypes.c_int),  # handle, transa, transb
    *(ctypes.c_int, ctypes.c_int, ctypes.c_int),  # m, n, k
    *(ctypes.c_void_p, ctypes.c_void_p, ctypes.c_int, ctypes.c_int),  # alpha, A
    *(ctypes.c_void_p, ctypes.c_int, ctypes.c_int),  # B
    *(ctypes.c_void_p, ctypes.c_void_p, ctypes.c_int, ctypes.c_int),  # beta, C
    *(ctypes.c_int, ctypes.c_int),  # compute type, algorithm
)
"""Types of the arguments of ``cublasGemmEx``."""


class Cublas:
    """Callable that runs ``cublasGemmEx`` on the calling thread's stream.

    Parameters
    ----------
    current_stream : callable
        Returns the address of the calling thread's stream.
    allocate : callable
        Allocates a GPU array of the given number of bytes.
    """

    def __init__(
        self, current_stream: Callable[[], int], allocate: Callable[[int], NDArray[Any]]
    ) -> None:
        self._current_stream, self._allocate = current_stream, allocate
        self._library = ctypes.CDLL(find_loaded_library("libcublas.so"))
        self._gemm = self._library.cublasGemmEx
        self._gemm.argtypes = GEMM_ARGTYPES
        self._local = threading.local()

    def __call__(self, *arguments: Any) -> None:
        """Call ``cublasGemmEx`` with this thread's handle and the given arguments."""
        local, stream = self._local, self._current_stream()
        if getattr(local, "stream", None) != stream:
            self._bind_stream(stream)
        check_blas_status("cublasGemmEx", self._gemm(local.handle, *arguments))

    def _bind_stream(self, stream: int) -> None:
        """Bind this thread's handle to `stream`, creating the handle on first use."""
        local, library = self._local, self._library
        if not hasattr(local, "handle"):
            local.handle = ctypes.c_void_p()
            status = library.cublasCreate_v2(ctypes.byref(local.handle))
            check_blas_status("cublasCreate", status)
            local.workspace = self._allocate(WORKSPACE_BYTES)
        status = library.cublasSetStream_v2(local.handle, ctypes.c_void_p(stream))
        check_blas_status("cublasSetStream", status)
        status = library.cublasSetWorkspace_v2(
            local.handle,
            ctypes.c_void_p(address(local.workspace)),
            ctypes.c_size_t(WORKSPACE_BYTES),
        )
        check_blas_status("cublasSetWorkspace", status)
        local.stream = stream


def find_loaded_library(name: str, maps: Path = MEMORY_MAPS) -> str:
    """Return the path of a loaded shared library whose file name starts with `name`.

    Raises
    ------
    ConfigError
        If this process has not loaded such a library.
    """
    if paths := list_loaded_libraries(name, maps):
        return paths[0]
    raise ConfigError(
        f"{name} is not loaded by CuPy; install the CUDA libraries that it needs, for "
        f"example with pip install 'cupy-cuda12x[ctk]{CUPY_VERSIONS}'"
    )


def check_blas_status(name: str, status: int) -> None:
    """Raise a `RuntimeError` if the function `name` has returned a nonzero status."""
    if status:
        raise RuntimeError(f"{name} failed with status {status}")

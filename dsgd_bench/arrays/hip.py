"""Direct ctypes bindings to the ROCm functions that CuPy does not provide.

CuPy's ROCm build rejects the registration of host memory, allocates only coarse-grained
GPU memory, and has no matrix product of bfloat16 inputs.
"""

import ctypes
import threading
from collections.abc import Callable
from ctypes import byref, c_size_t, c_uint, c_void_p
from importlib import import_module
from typing import Any

from dsgd_bench.arrays import blas
from dsgd_bench.arrays.cublas import GEMM_ARGTYPES, check_blas_status

RUNTIME_EXTENSION = "cupy_backends.cuda.api.runtime"
BLAS_EXTENSION = "cupy_backends.cuda.libs.cublas"
"""CuPy's extension modules that are linked with the HIP runtime and with hipBLAS."""

INVALID_VALUE = 1
FINE_GRAINED = 1
ATOMICS_NOT_ALLOWED = 0
GEMM_DEFAULT = 160
"""Values of HIP's statuses and flags, and of hipBLAS's enumerations."""

OPERATIONS = {blas.CUBLAS_OP_N: 111, blas.CUBLAS_OP_T: 112}
COMPUTE_TYPES = {
    blas.COMPUTE_32F: 2,
    blas.COMPUTE_32F_FAST_TF32: 2,  # hipBLAS does not offer TF32 on AMD GPUs
    blas.COMPUTE_64F: 7,
}
"""hipBLAS's value for each of cuBLAS's. The data types have the same values in both."""


def open_linked_libraries(extension: str) -> ctypes.CDLL:
    """Return the functions of the libraries that an extension module is linked with.

    A search by file name could find another copy, because PyTorch's wheels bundle ROCm.
    """
    return ctypes.CDLL(import_module(extension).__file__)


class HipRuntime:
    """Memory functions of the HIP runtime."""

    def __init__(
        self, library: ctypes.CDLL, check_status: Callable[[int], None]
    ) -> None:
        self._library, self._check = library, check_status

    def register(self, address: int, nbytes: int, flags: int) -> None:
        """Page-lock host memory, and map it into the GPU's address space."""
        region = c_void_p(address), c_size_t(nbytes), c_uint(flags)
        self._check(self._library.hipHostRegister(*region))

    def find_device_address(self, address: int) -> int:
        """Return the address that kernels use for host memory; 0 if it is unmapped."""
        mapped, find = c_void_p(), self._library.hipHostGetDevicePointer
        if (
            status := find(byref(mapped), c_void_p(address), c_uint(0))
        ) == INVALID_VALUE:
            return 0
        self._check(status)
        return mapped.value or 0

    def unregister(self, address: int) -> None:
        """Undo `register`, given the address on the host."""
        self._check(self._library.hipHostUnregister(c_void_p(address)))

    def allocate_fine_grained(self, nbytes: int) -> int:
        """Return the address of new GPU memory that several GPUs can add to at once.

        In ordinary, coarse-grained memory, an operation is atomic only within one GPU.
        """
        address, allocate = c_void_p(), self._library.hipExtMallocWithFlags
        self._check(allocate(byref(address), c_size_t(nbytes), c_uint(FINE_GRAINED)))
        return address.value or 0


class Hipblas:
    """A `blas.Gemm` that runs ``hipblasGemmEx`` on the calling thread's stream."""

    def __init__(self, library: ctypes.CDLL, current_stream: Callable[[], int]) -> None:
        self._library, self._current_stream = library, current_stream
        # Before ROCm 7, the function without the suffix takes other enumerations.
        self._gemm = getattr(library, "hipblasGemmEx_v2", None) or library.hipblasGemmEx
        self._gemm.argtypes = GEMM_ARGTYPES
        self._local = threading.local()

    def __call__(self, *arguments: Any) -> None:
        """Multiply two matrices, given the arguments of ``cublasGemmEx``."""
        local, stream = self._local, self._current_stream()
        if getattr(local, "stream", None) != stream:
            self._bind_stream(stream)
        trans_a, trans_b, *operands, compute_type, _ = arguments
        status = self._gemm(
            *(local.handle, OPERATIONS[trans_a], OPERATIONS[trans_b]),
            *(*operands, COMPUTE_TYPES[compute_type], GEMM_DEFAULT),
        )
        check_blas_status("hipblasGemmEx", status)

    def _bind_stream(self, stream: int) -> None:
        """Bind this thread's handle to `stream`, creating the handle on first use."""
        local, library = self._local, self._library
        if not hasattr(local, "handle"):
            handle = c_void_p()
            check_blas_status("hipblasCreate", library.hipblasCreate(byref(handle)))
            # Atomic additions would change the order of the sums from run to run.
            status = library.hipblasSetAtomicsMode(handle, ATOMICS_NOT_ALLOWED)
            check_blas_status("hipblasSetAtomicsMode", status)
            local.handle = handle
        status = library.hipblasSetStream(local.handle, c_void_p(stream))
        check_blas_status("hipblasSetStream", status)
        local.stream = stream

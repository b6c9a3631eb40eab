"""Matrix multiplication on a GPU with cuBLAS or hipBLAS, into preallocated arrays.

Like `kernels.py`, this module does not import CuPy; the caller passes in cuBLAS's
``gemmEx``. cuBLAS is column-major, so it sees a C-contiguous array as its transpose.
"""

from collections.abc import Callable
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays.kernels import Kernels, address
from dsgd_bench.arrays.vectors import Array

Gemm = Callable[..., None]
"""``cublasGemmEx`` with the handle argument already bound, or `hip.Hipblas`."""

CUBLAS_OP_N, CUBLAS_OP_T = 0, 1
CUDA_R_32F, CUDA_R_64F, CUDA_R_16BF = 0, 1, 14
COMPUTE_32F, COMPUTE_64F, COMPUTE_32F_FAST_TF32 = 68, 70, 77
GEMM_DEFAULT = -1
"""Values of cuBLAS's and CUDA's enumerations."""

PRECISIONS = ("float32", "tf32", "bfloat16")
"""Supported precisions of float32 matrix products; see `Blas.matmul`."""


def matrix_layout(x: Array) -> tuple[int, int]:
    """Return whether cuBLAS must transpose a matrix, and its leading dimension."""
    rows, columns = x.shape
    if x.flags.c_contiguous:
        return CUBLAS_OP_N, max(columns, 1)
    return CUBLAS_OP_T, max(rows, 1)


class Blas:
    """Matrix multiplication through ``cublasGemmEx``.

    Parameters
    ----------
    kernels : Kernels
        Provides the conversion to bfloat16 and its scratch memory.
    """

    def __init__(self, kernels: Kernels, gemm: Gemm) -> None:
        self._kernels, self._gemm = kernels, gemm
        # cuBLAS reads alpha and beta from host memory, in the compute type.
        self._alpha_beta = {char: np.array([1, 0], char) for char in "fd"}

    def matmul(self, a: Array, b: Array, out: Array, precision: str) -> None:
        """Compute ``out <- a b``; see `dsgd_bench.arrays.layers.matmul`.

        Float32 inputs to the tensor cores lose 13 mantissa bits with ``"tf32"`` and 16
        with ``"bfloat16"``. Float64 always uses full precision.
        """
        (rows, columns), inner = out.shape, a.shape[1]
        char = out.dtype.char
        input_type, compute_type = (
            (CUDA_R_32F, COMPUTE_32F) if char == "f" else (CUDA_R_64F, COMPUTE_64F)
        )
        (trans_a, lda), (trans_b, ldb) = matrix_layout(a), matrix_layout(b)
        output_type = input_type
        if char == "f" and precision == "tf32":
            compute_type = COMPUTE_32F_FAST_TF32
        elif char == "f" and precision == "bfloat16":
            input_type = CUDA_R_16BF
            a, b = self._to_bfloat16("a", a), self._to_bfloat16("b", b)
        alpha = self._alpha_beta[char].ctypes.data
        beta = alpha + out.itemsize
        # Compute out^T = b^T a^T, because column-major cuBLAS sees the transposes.
        self._gemm(
            *(trans_b, trans_a, columns, rows, inner),
            *(alpha, address(b), input_type, ldb, address(a), input_type, lda),
            *(
                beta,
                address(out),
                output_type,
                max(columns, 1),
                compute_type,
                GEMM_DEFAULT,
            ),
        )

    def _to_bfloat16(self, name: str, x: Array) -> NDArray[Any]:
        """Return `x` as a flat bfloat16 array, in its memory order."""
        rounded = self._kernels.scratch(f"bfloat16 {name}", x.size, np.uint16)
        self._kernels.to_bfloat16(x, rounded)
        return rounded

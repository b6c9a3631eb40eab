"""Matrix products: cuBLAS calls, executed by a NumPy mock or on a GPU."""

import ctypes
from typing import Any

import numpy as np
import pytest

from dsgd_bench.arrays.blas import CUDA_R_16BF, CUDA_R_32F, CUDA_R_64F, Blas
from tests.integration.kernels import on_host

CUDA_TYPES = {CUDA_R_32F: np.float32, CUDA_R_64F: np.float64, CUDA_R_16BF: np.uint16}


def view_at(address, count, dtype):
    nbytes = count * np.dtype(dtype).itemsize
    return np.frombuffer((ctypes.c_char * nbytes).from_address(address), dtype)


def operand(address, kind, flip, lead, rows, columns):
    """Return the column-major matrix that cuBLAS would see, as float64."""
    if flip:
        rows, columns = columns, rows
    assert lead >= rows
    flat = view_at(address, lead * columns, CUDA_TYPES[kind])
    if kind == CUDA_R_16BF:
        flat = (flat.astype(np.uint32) << 16).view(np.float32)
    seen = flat.reshape(columns, lead).T[:rows].astype(np.float64)
    return seen.T if flip else seen


def gemm_ex(*arguments):  # same argument order as cuBLAS
    flip_a, flip_b, m, n, k, alpha, a, kind_a, lead_a, b, kind_b, lead_b = arguments[
        :12
    ]
    beta, c, kind_c, lead_c, sums, _ = arguments[12:]
    scalar = np.float64 if sums == 70 else np.float32
    assert view_at(alpha, 1, scalar)[0] == 1
    assert view_at(beta, 1, scalar)[0] == 0
    left = operand(a, kind_a, flip_a, lead_a, m, k)
    right = operand(b, kind_b, flip_b, lead_b, k, n)
    out = view_at(c, lead_c * n, CUDA_TYPES[kind_c]).reshape(n, lead_c)
    out[:, :m] = (left @ right).T


@pytest.fixture
def multiply(request, library):
    blas = Blas(on_host.kernels(library, True), gemm_ex)

    def run(a, b, out, precision):
        blas.matmul(a, b, out, precision)

    return run


@pytest.fixture(params=["asked", pytest.param("gpu", marks=pytest.mark.gpu)])
def product(request):
    """Return a function that computes ``a b`` for host arrays, transposed or not."""
    multiply: Any
    put: Any
    get: Any
    if request.param == "asked":
        multiply, put, get = request.getfixturevalue("multiply"), np.copy, np.asarray
    else:
        device = request.getfixturevalue("device")
        from dsgd_bench.arrays import cuda, to_host

        multiply, put, get = cuda.blas().matmul, device.put, to_host

    def run(a, b, precision="float32", flipped=(False, False)):
        a, b = (
            put(np.ascontiguousarray(x.T)).T if flip else put(x)
            for x, flip in zip((a, b), flipped, strict=True)
        )
        out = put(np.full((a.shape[0], b.shape[1]), 7, a.dtype))
        multiply(a, b, out, precision)
        return get(out)

    return run


SHAPES = [(1, 1, 1), (3, 5, 2), (1, 7, 4), (6, 1, 3), (5, 4, 1), (33, 65, 17)]
TRANSPOSES = [(False, False), (True, False), (False, True), (True, True)]


@pytest.mark.parametrize("dtype", ["float32", "float64"])
@pytest.mark.parametrize("flipped", TRANSPOSES)
@pytest.mark.parametrize("shape", SHAPES)
def test_matmul_matches_numpy_for_all_transposes(product, shape, flipped, dtype):
    random = np.random.default_rng(1)
    m, k, n = shape
    a = random.standard_normal((m, k)).astype(dtype)
    b = random.standard_normal((k, n)).astype(dtype)
    actual = product(a, b, flipped=flipped)
    exact = a.astype(np.float64) @ b.astype(np.float64)
    # rounding error of sums of k products of order one
    np.testing.assert_allclose(actual, exact, rtol=0, atol=8 * k * np.finfo(dtype).eps)


@pytest.mark.parametrize(("precision", "bits"), [("tf32", 10), ("bfloat16", 7)])
def test_reduced_precision_rounds_only_the_inputs(product, precision, bits):
    random = np.random.default_rng(2)
    a = random.standard_normal((40, 64)).astype(np.float32)
    b = random.standard_normal((64, 30)).astype(np.float32)
    for flipped in TRANSPOSES:
        actual = product(a, b, precision, flipped)
        # both factors may be truncated to `bits` bits
        bound = 2 * 2**-bits * (np.abs(a) @ np.abs(b))
        assert (np.abs(actual - a.astype(float) @ b.astype(float)) <= bound).all()


def test_float64_ignores_precision_setting(product):
    random = np.random.default_rng(3)
    a, b = random.standard_normal((2, 9, 9))
    # rounding error of sums of nine products
    np.testing.assert_allclose(product(a, b, "bfloat16"), a @ b, rtol=0, atol=1e-13)

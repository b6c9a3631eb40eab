"""Neural networks on host-compiled or GPU kernels, compared with NumPy."""

import contextlib
import importlib
from typing import Any

import numpy as np
import pytest

from dsgd_bench import arrays
from dsgd_bench.arrays import HOST, Device, dispatch, layers, updates, vectors
from dsgd_bench.arrays.convnet import ConvKernels
from dsgd_bench.problems import PROBLEMS
from tests.integration.kernels import on_host
from tests.support.emulated_cuda.build import HOST_VARIANTS, load_kernels

MODULES = (
    arrays,
    dispatch,
    updates,
    layers,
    vectors,
    *(
        importlib.import_module(f"dsgd_bench.problems.{name}")
        for name in (
            "classifier",
            "convolutional",
            "layers.convolution",
            "layers.dense",
            "layers.dense_normalization",
            "layers.normalization",
            "layers.pooling",
            "layers.strided",
        )
    ),
)

NETWORKS: dict[str, Any] = {
    "mlp": {"data": "generated", "samples": 40, "features": 9, "hidden": (8, 5)},
    "mlp, batch norm": {"data": "digits", "hidden": (8, 5), "batch_norm": True},
    "softmax": {"data": "generated", "samples": 40, "features": 9},
    "lenet": {"data": "digits"},
    "lenet, average": {"data": "digits", "pooling": "average", "augmentation": True},
    "lenet, colors": {"data": "generated", "samples": 12, "classes": 3},
    "resnet20": {"data": "digits", "augmentation": True},
}

TOLERANCES = {"float64": 1e-10, "float32": 1e-4}
"""Relative tolerances for the whole gradient.

In float32, rounding can move an element across zero and flip a ReLU. The seed is chosen
so that this does not happen.
"""


class EmulatedGpu(Device):
    """An emulated GPU whose kernels were compiled for the host."""

    kind = "emulated"

    def __init__(self, precision="float32"):
        self.precision = precision

    def put(self, values):
        return np.array(values)


def matmul(a, b, out, precision):
    np.matmul(a, b, out=out)


@pytest.fixture(params=list(HOST_VARIANTS))
def emulated(request, library, monkeypatch):
    """Return a context that dispatches to one of the host builds of the kernels."""
    warp_threads, ascending = HOST_VARIANTS[request.param]
    library = load_kernels(warp_threads)
    kernels = on_host.kernels(library, ascending)
    conv_kernels = ConvKernels(on_host.functions(library, ascending), kernels)
    replacements = {
        "on_gpu": lambda x: True,
        "gpu_kernels": lambda: kernels,
        "conv_kernels": lambda: conv_kernels,
        "matmul": matmul,
        "copy_from_host": lambda values, out: np.copyto(out, values),
        "to_host": lambda x: x,
    }

    @contextlib.contextmanager
    def patched():
        with monkeypatch.context() as patch:
            for module in MODULES:
                for name, value in replacements.items():
                    if hasattr(module, name):
                        patch.setattr(module, name, value)
            yield

    return patched


def make_problem(kind, dtype, device, **overrides):
    settings: dict[str, Any] = {**NETWORKS[kind], **overrides}
    kind = kind.partition(",")[0]
    return PROBLEMS[kind](**settings, dtype=dtype, seed=1, device=device)


CASES = [
    pytest.param(kind, dtype, marks=[pytest.mark.slow] * (kind == "resnet20"))
    for kind in NETWORKS
    for dtype in TOLERANCES
    if (kind, dtype) != ("resnet20", "float32")  # as slow as all the others
]


@pytest.mark.parametrize(("kind", "dtype"), CASES)
def test_gradient_matches_numpy(emulated, kind, dtype):
    on_host = make_problem(kind, dtype, HOST)
    x = on_host.initial()
    x += 0.02 * np.random.default_rng(2).standard_normal(x.size).astype(dtype)
    batch = np.array([3, 1, 4, 1, 5] if kind != "resnet20" else [3, 1])
    expected, actual = np.empty_like(x), np.full_like(x, np.nan)
    loss = on_host.gradient(x, batch, expected)
    with emulated():
        on_device = make_problem(kind, dtype, EmulatedGpu())
        for _ in range(2):  # the second pass reuses dirty memory
            actual_loss = on_device.gradient(x, batch, actual)
            assert actual_loss == pytest.approx(loss, rel=TOLERANCES[dtype])
            error = np.linalg.norm(actual - expected)
            assert error < TOLERANCES[dtype] * np.linalg.norm(expected)


@pytest.mark.parametrize("kind", ["mlp", "lenet, colors"])
def test_evaluation_matches_numpy(emulated, kind):
    on_host = make_problem(kind, "float64", HOST)
    x = on_host.initial()
    with emulated():
        actual = make_problem(kind, "float64", EmulatedGpu()).evaluate([x])[0]
    expected = on_host.evaluate([x])[0]
    assert actual.loss == pytest.approx(expected.loss, rel=1e-10)
    assert actual.accuracy == expected.accuracy


def test_evaluation_estimates_batch_norm_statistics(emulated):
    settings: dict[str, Any] = {
        "data": "generated",
        "samples": 3,
        "classes": 2,
        "augmentation": False,
    }
    on_host = make_problem("resnet20", "float64", HOST, **settings)
    x = on_host.initial()
    with emulated():
        actual = make_problem(
            "resnet20", "float64", EmulatedGpu(), **settings
        ).evaluate([x])[0]
    assert actual.loss == pytest.approx(on_host.evaluate([x])[0].loss, rel=1e-10)


@pytest.mark.parametrize(
    "kind", ["lenet", pytest.param("resnet20", marks=pytest.mark.slow)]
)
def test_reduced_precision_uses_im2col(emulated, kind):
    """TF32 and bfloat16 use im2col and cuBLAS; the emulation does not round."""
    on_host = make_problem(kind, "float64", HOST)
    x = on_host.initial()
    expected, actual = np.empty_like(x), np.full_like(x, np.nan)
    on_host.gradient(x, np.arange(2), expected)
    with emulated():
        on_device = make_problem(kind, "float64", EmulatedGpu("tf32"))
        on_device.gradient(x, np.arange(2), actual)
    assert np.linalg.norm(actual - expected) < 1e-12 * np.linalg.norm(expected)

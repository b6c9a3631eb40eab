"""PyTorch modules on CuPy vectors: shared memory, stream ordering and gradients."""

from typing import Any

import numpy as np
import pytest

from dsgd_bench import arrays
from dsgd_bench.problems import make
from dsgd_bench.spec.trial import ProblemSpec

pytestmark = pytest.mark.gpu

cupy = pytest.importorskip("cupy", reason="CuPy is an extra, and not installed here")
torch = pytest.importorskip(
    "torch", reason="PyTorch is an extra, and not installed here"
)


@pytest.fixture(scope="module")
def gpu() -> Any:
    if not cupy.cuda.is_available():
        pytest.skip("there is no CUDA device here")
    if not torch.cuda.is_available():
        pytest.skip("this PyTorch is not built for CUDA, or sees no device")
    return arrays.get_device("cuda")


def host_and_gpu_problems(
    gpu: Any, module: str, dtype: Any, **settings: Any
) -> tuple[Any, Any]:
    """Return the same problem on the host and on the GPU."""
    spec = ProblemSpec("torch", dtype=dtype, settings={"module": module, **settings})
    return make(spec, 3), make(spec, 3, device=gpu)


CASES = [
    ("mlp", "float64", {}),
    ("mlp", "float32", {}),
    ("resnet20", "float64", {"shape": (1, 8, 8)}),
    ("resnet20", "float32", {"shape": (1, 8, 8)}),
]

# In float32, a few units are so close to 0 that rounding turns them on or off. On the
# host, float32 and float64 differ by 1e-6, or by 2e-3 if one unit flips.
TOLERANCE = {"float64": 1e-10, "float32": 1e-2}


@pytest.mark.parametrize(("module", "dtype", "overrides"), CASES)
def test_host_and_gpu_have_the_same_gradient(
    gpu: Any, module: str, dtype: str, overrides: dict[str, Any]
) -> None:
    host, on_gpu = host_and_gpu_problems(gpu, module, dtype, **overrides)
    x = host.initial()
    y = on_gpu.initial()
    assert isinstance(y, cupy.ndarray)
    assert np.array_equal(y.get(), x)
    g, h = np.empty_like(x), cupy.full_like(y, np.nan)
    batch = np.arange(64)
    loss = host.gradient(x, batch, g)
    assert on_gpu.gradient(y, batch, h) == pytest.approx(loss, rel=1e-5)
    difference = np.linalg.norm(h.get() - g)
    assert difference < TOLERANCE[dtype] * np.linalg.norm(g)
    evaluation, expected = on_gpu.evaluate([y])[0], host.evaluate([x])[0]
    assert evaluation.loss == pytest.approx(expected.loss, rel=1e-5)
    # one of the 261 held-out digits may be on a decision boundary
    assert evaluation.accuracy == pytest.approx(expected.accuracy, abs=1.5 / 261)


def test_parameters_and_gradients_alias_flat_vectors(gpu: Any) -> None:
    _, mlp = host_and_gpu_problems(gpu, "mlp", "float32")
    x = mlp.initial()
    g = cupy.empty_like(x)
    mlp.gradient(x, np.arange(5), g)
    start = 0
    for parameter in mlp._module.parameters():
        assert parameter.data.data_ptr() == x[start:].data.ptr
        assert parameter.grad.data_ptr() == g[start:].data.ptr
        start += parameter.numel()
    assert start == mlp.dimension


def test_torch_stream_is_ordered_with_cupy_stream(gpu: Any) -> None:
    """Slow kernels write the model just before, and the gradient is read at once."""
    host, on_gpu = host_and_gpu_problems(
        gpu, "mlp", "float64", data="generated", features=3000
    )
    x = host.initial()
    g = np.empty_like(x)
    batch = np.arange(64)
    host.gradient(x, batch, g)
    first = on_gpu.initial()
    y, h = cupy.empty_like(first), cupy.empty_like(first)
    long = cupy.ones((6000, 6000), cupy.float64)
    for _ in range(10):
        y.fill(np.nan)
        h.fill(np.nan)
        long @ long  # delays the write to the model
        cupy.multiply(first, 1.0, out=y)
        on_gpu.gradient(y, batch, h)
        copied = h.copy()  # immediately, on this thread's stream
        y.fill(np.nan)
        assert np.linalg.norm(copied.get() - g) < 1e-10 * np.linalg.norm(g)


def test_ready_slices_are_final(gpu: Any) -> None:
    _, on_gpu = host_and_gpu_problems(gpu, "resnet20", "float32", shape=(1, 8, 8))
    x = on_gpu.initial()
    g = cupy.full_like(x, np.nan)
    reported: list[tuple[slice, Any]] = []
    on_gpu.gradient(
        x, np.arange(32), g, ready=lambda part: reported.append((part, g[part].get()))
    )
    assert sum(part.stop - part.start for part, _ in reported) == on_gpu.dimension
    assert all(np.array_equal(values, g[part].get()) for part, values in reported)
    ends = [on_gpu.dimension, *(part.start for part, _ in reported)]
    assert ends == [*(part.stop for part, _ in reported), 0], (
        "from the end to the start"
    )
    assert len(reported) > 10


def test_torch_memory_does_not_grow(gpu: Any) -> None:
    _, on_gpu = host_and_gpu_problems(gpu, "resnet20", "float32", shape=(1, 8, 8))
    x = on_gpu.initial()
    models = [x, x + 0, x + 0]
    g = cupy.empty_like(x)
    batch = np.arange(32)
    for y in models:
        on_gpu.gradient(y, batch, g)
    before = torch.cuda.memory_reserved(), cupy.get_default_memory_pool().total_bytes()
    for k in range(30):
        on_gpu.gradient(models[k % 3], batch, g)
    after = torch.cuda.memory_reserved(), cupy.get_default_memory_pool().total_bytes()
    assert after == before


def test_gradient_is_reproducible_bit_for_bit(gpu: Any) -> None:
    _, on_gpu = host_and_gpu_problems(gpu, "resnet20", "float32", shape=(1, 8, 8))
    x = on_gpu.initial()
    one, other = cupy.empty_like(x), cupy.empty_like(x)
    on_gpu.gradient(x, np.arange(32), one)
    on_gpu.gradient(x, np.arange(32), other)
    assert np.array_equal(one.get(), other.get())

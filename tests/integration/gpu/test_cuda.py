"""GPU memory, streams and launches. Kernel results are tested in ../kernels."""

import os
import threading
import time
from pathlib import Path

import numpy as np
import pytest

from dsgd_bench import arrays
from dsgd_bench.arrays import Scratch, layers, updates
from dsgd_bench.exchanges.codecs import CODECS, allocate_encoded
from dsgd_bench.exchanges.servers.delay_compensation import DelayCompensation
from dsgd_bench.spec.trial import OptimizerSpec
from dsgd_bench.trial.optimizer import Optimizer

pytestmark = pytest.mark.gpu

SETTINGS = [
    OptimizerSpec(lr=0.3),
    OptimizerSpec(lr=0.3, weight_decay=0.1),
    OptimizerSpec(lr=0.3, momentum=0.9, weight_decay=0.1),
    OptimizerSpec(lr=0.3, momentum=0.9, nesterov=True, weight_decay=0.1),
]


@pytest.fixture
def cuda(device):
    from dsgd_bench.arrays import cuda

    return cuda


@pytest.mark.parametrize("spec", SETTINGS)
def test_optimizer_steps_match_host_bit_for_bit(device, spec):
    random = np.random.default_rng(0)
    on_host = random.standard_normal(10_001).astype(np.float32)
    on_gpu = device.put(on_host)
    optimizers = Optimizer(spec, on_host), Optimizer(spec, on_gpu)
    for _ in range(5):
        g = random.standard_normal(on_host.size).astype(np.float32)
        optimizers[0].update(on_host, g)
        optimizers[1].update(on_gpu, device.put(g))
    np.testing.assert_array_equal(arrays.to_host(on_gpu), on_host)


def test_norm_matches_host(device):
    g = np.random.default_rng(0).standard_normal(100_001).astype(np.float32)
    # the squares are added up in a different order
    assert updates.norm(device.put(g)) == pytest.approx(updates.norm(g), rel=1e-5)


@pytest.mark.parametrize("kind", ["constant", "adaptive"])
def test_a_step_allocates_nothing(device, cuda, kind):
    x, y, g, before = (device.put(np.ones(5001, np.float32)) for _ in range(4))
    optimizer = Optimizer(SETTINGS[-1], x)
    compensation = DelayCompensation(g, kind, 0.4, 0.95)
    one = Scratch(x)

    def step():
        compensation(g, x, before)
        optimizer.update(x, g)
        optimizer.descend(x, g)
        arrays.axpy(0.1, g, x, one)
        arrays.average(x, y)
        updates.average_both(x, y)

    step()  # compiles
    with cuda.AllocationTracker() as made:
        step()
    assert (made.count, made.peak) == (0, 0)


@pytest.mark.parametrize("name", CODECS)
def test_codecs_allocate_nothing(device, cuda, name):
    x = device.put(np.ones(100_001, np.float32))
    codec = CODECS[name](x, 0.1)
    encoded = allocate_encoded(codec, x)

    def step():
        codec.encode(x, encoded, 0)
        codec.decode(encoded, x, 0)

    step()  # compiles
    with cuda.AllocationTracker() as made:
        step()
    assert (made.count, made.peak) == (0, 0)


@pytest.mark.parametrize("precision", ["float32", "tf32", "bfloat16"])
def test_layers_allocate_nothing_after_warm_up(device, cuda, precision):
    if precision != "float32" and int(cuda.cupy.cuda.Device().compute_capability) < 80:
        pytest.skip(f"this GPU has no {precision}")
    random = np.random.default_rng(0)
    batch, n, m = 3000, 30, 20  # enough rows for a multi-part reduction
    rows = device.put(random.random((500, n)).astype(np.float32))
    where = random.integers(500, size=batch)
    indices, labels = device.put(where), device.put(where % m)
    W = device.put(random.random((n, m)).astype(np.float32))
    b, db, dW = W[0].copy(), W[0].copy(), W.copy()
    h0 = device.put(np.zeros((batch, n), np.float32))
    h1 = device.put(np.zeros((batch, m), np.float32))
    error = h1.copy()
    loss = device.put(np.zeros(batch + 1))

    def step():
        arrays.copy_from_host(where, indices)
        layers.gather(rows, indices, h0)
        layers.matmul(h0, W, h1, precision)
        layers.bias_relu(h1, b)
        layers.cross_entropy(h1, labels, loss)
        layers.bias_relu_backward(error, h1, db)
        layers.bias_backward(error, db)
        layers.matmul(h0.T, error, dW, precision)
        return float(loss[0])

    step()
    with cuda.AllocationTracker() as made:
        step()
    # CuPy allocates one array for the scalar result
    assert made.peak <= 512


def test_source_may_change_right_after_copy_from_host(device):
    values, out = np.arange(200_000.0), device.put(np.zeros(200_000))
    sums = device.put(np.zeros(20))
    for k in range(20):
        values[:] = k
        arrays.copy_from_host(values, out)
        values[:] = -1  # this copy and earlier ones may still be in flight
        sums[k] = out.sum()
    np.testing.assert_array_equal(arrays.to_host(sums), 200_000.0 * np.arange(20))


def test_copy_blocks_in_both_directions(device):
    values = np.random.default_rng(0).random(100_001)
    on_gpu, back = device.put(np.zeros(values.size)), np.zeros(values.size)
    arrays.copy(values, on_gpu)
    arrays.copy(on_gpu, back)
    np.testing.assert_array_equal(back, values)


def test_concurrent_accumulation_is_atomic(device):
    y, ones = (device.put(np.full(10_000, k, np.float32)) for k in (0, 1))
    one, rounds = Scratch(y), 200

    def add():
        device.__class__(0)  # each thread selects its own device
        for _ in range(rounds):
            updates.accumulate(1.0, ones, y, one)
        device.finish()

    threads = [threading.Thread(target=add) for _ in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert (arrays.to_host(y) == 3 * rounds).all()


def test_launch_overhead_is_small(device):
    x, g = (device.put(np.ones(8, np.float32)) for _ in range(2))
    optimizer, launches = Optimizer(SETTINGS[-1], x), 300
    optimizer.update(x, g)
    device.finish()
    best = np.inf
    for _ in range(10):
        started = time.perf_counter()
        for _ in range(launches):
            optimizer.update(x, g)
        best = min(best, (time.perf_counter() - started) / launches)
        device.finish()
    assert best < 20e-6  # seconds; the target is 10 us, but this host may be slow


def test_kernel_cache_is_node_local(cuda):
    kept = os.environ.get("CUPY_CACHE_DIR")
    assert kept or os.environ.get("CUPY_CACHE_IN_MEMORY")
    assert kept != str(Path.home() / ".cupy" / "kernel_cache")


def test_compile_all_leaves_nothing_to_compile(cuda):
    cuda.compile_all()
    started = time.perf_counter()
    cuda.compile_all()
    assert time.perf_counter() - started < 0.1  # compiling would take seconds


def test_describes_the_gpu(cuda):
    facts = cuda.describe()
    assert "compute capability" in facts["GPU"] or "gfx" in facts["GPU"]
    assert cuda.cupy.__version__ in facts[cuda.PLATFORM.name]

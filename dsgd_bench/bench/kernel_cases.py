"""Operations timed by ``bench kernels``, each in a fused and a naive version."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench import arrays
from dsgd_bench.arrays import Array, Device, Scratch, SgdRule, layers, rng, updates
from dsgd_bench.arrays.updates import ScratchPair

Kernel = Callable[[], None]

ACTIVATION_COLUMNS = 256
CLASSES = 100
GATHER_COLUMNS = 784
"""Column counts of the activations, the logits and the gathered rows, respectively."""

RULE = SgdRule(1e-3, 0.9, 1e-4, nesterov=True)
LR, DECAY = RULE.lr, RULE.decay

BATCH = 128
LAYERS = ((784, 1024), (1024, 1024), (1024, 10))
"""Batch size, and (inputs, outputs) of the layers whose matrix products are timed."""


@dataclass(frozen=True)
class KernelCase:
    """One operation with its fused and naive implementations.

    Attributes
    ----------
    name : str
        Name of the operation.
    fused, naive : callable
        The suite's implementation, and the plain NumPy or CuPy expression.
    nbytes : int
        Minimum memory traffic: each input is read once and each output written once.
    operations : int
        Floating-point operations if the operation is compute-bound, otherwise 0.
    """

    name: str
    fused: Kernel
    naive: Kernel
    nbytes: int
    operations: int = 0


def vector_cases(device: Device, nbytes: int, dtype: str) -> Iterator[KernelCase]:
    """Yield the model operations, then the layer operations, on arrays of `nbytes`."""
    random = rng.generator(0, "bench")
    n = max(1, nbytes // np.dtype(dtype).itemsize)
    x, y, g, u, z = (device.put(random.random(n).astype(dtype)) for _ in range(5))
    yield from _averaging_cases(x, y, z)
    yield from _optimizer_cases(x, y, g, u)
    yield from _layer_cases(device, x, y)


def copy_case(device: Device, nbytes: int, dtype: str) -> KernelCase:
    """Return a vector copy, the bandwidth reference for the other operations."""
    source = device.put(np.ones(max(1, nbytes // np.dtype(dtype).itemsize), dtype))
    out = device.put(np.zeros(source.size, dtype))

    def copy() -> None:
        np.copyto(out, source)

    return KernelCase("copy", copy, copy, 2 * source.nbytes)


def _averaging_cases(x: Array, y: Array, z: Array) -> Iterator[KernelCase]:
    scratch, w = Scratch(x), x[:1].copy()
    size = x.nbytes

    def axpy() -> None:
        y[...] += LR * x

    def average() -> None:
        y[...] = (x + y) / 2

    def average_both() -> None:
        y[...] = x[...] = (x + y) / 2

    def debias() -> None:
        z[...] = x / w

    yield KernelCase("axpy", lambda: arrays.axpy(LR, x, y, scratch), axpy, 3 * size)
    yield KernelCase("average", lambda: arrays.average(x, y), average, 3 * size)
    yield KernelCase(
        "average both", lambda: updates.average_both(x, y), average_both, 4 * size
    )
    yield KernelCase("de-bias", lambda: updates.debias(x, w, z), debias, 2 * size)
    yield KernelCase(
        "accumulate", lambda: updates.accumulate(LR, x, y, scratch), axpy, 3 * size
    )


def _naive_update(x: Array, g: Array, u: Array) -> None:
    """Compute `updates.update` naively, term by term."""
    d = g + DECAY * x
    u *= RULE.momentum
    u += d
    x -= LR * (d + RULE.momentum * u)


def _optimizer_cases(
    x: Array, before: Array, g: Array, u: Array
) -> Iterator[KernelCase]:
    scratch, pair, size = Scratch(x), ScratchPair.like(x), x.nbytes

    def descend() -> None:
        x[...] -= LR * (g + DECAY * x)

    def compensate() -> None:
        g[...] += 0.04 * g * g * (x - before)

    def compensate_adaptive() -> None:
        u[...] = 0.95 * u + 0.05 * g * g
        g[...] += 0.04 / np.sqrt(u + updates.EPSILON) * g * g * (x - before)

    yield KernelCase(
        "descend", lambda: updates.descend(x, g, LR, DECAY, scratch), descend, 3 * size
    )
    yield KernelCase(
        "update",
        lambda: updates.update(x, g, u, RULE, pair),
        lambda: _naive_update(x, g, u),
        5 * size,
    )
    yield KernelCase(
        "compensate",
        lambda: updates.compensate(g, x, before, 0.04, pair),
        compensate,
        4 * size,
    )
    yield KernelCase(
        "compensate adaptively",
        lambda: updates.compensate_adaptively(g, x, before, u, (0.04, 0.95), pair),
        compensate_adaptive,
        6 * size,
    )


def _as_matrix(x: Array, columns: int) -> Array:
    """View the start of `x` as a matrix with `columns` columns; one row if short."""
    columns = min(columns, x.size)
    rows = x.size // columns
    matrix: Array = x[: rows * columns].reshape(rows, columns)
    return matrix


def _layer_cases(device: Device, x: Array, y: Array) -> Iterator[KernelCase]:
    h, error = _as_matrix(x, ACTIVATION_COLUMNS), _as_matrix(y, ACTIVATION_COLUMNS)
    b, db = h[0].copy(), h[0].copy()

    def bias_relu() -> None:
        h[...] = np.maximum(h + b, 0)

    def backward() -> None:
        error[...] = error * (h > 0)
        db[...] = error.sum(axis=0)

    yield KernelCase(
        "bias, ReLU", lambda: layers.bias_relu(h, b), bias_relu, 2 * h.nbytes
    )
    yield KernelCase(
        "bias, ReLU, backward",
        lambda: layers.bias_relu_backward(error, h, db),
        backward,
        3 * h.nbytes,
    )
    yield _cross_entropy_case(device, _as_matrix(y, CLASSES))
    rows, out = _as_matrix(x, GATHER_COLUMNS), _as_matrix(y, GATHER_COLUMNS)
    indices = device.put(rng.generator(0, "order").permutation(len(rows)))

    def gather() -> None:
        out[...] = rows[indices]

    fused: Kernel = lambda: layers.gather(rows, indices, out)  # noqa: E731 (as above)
    yield KernelCase("gather rows", fused, gather, 2 * out.nbytes + indices.nbytes)


def _cross_entropy_case(device: Device, scores: Array) -> KernelCase:
    batch, classes = scores.shape
    random = rng.generator(0, "labels")
    labels: NDArray[Any] = device.put(random.integers(classes, size=batch))
    loss = device.put(np.empty(batch + 1))
    rows = device.put(np.arange(batch))

    def naive() -> None:
        shifted = scores - scores.max(axis=1, keepdims=True)
        p = np.exp(shifted)
        p /= p.sum(axis=1, keepdims=True)
        loss[1:] = -np.log(p[rows, labels])
        loss[:1] = loss[1:].mean()
        p[rows, labels] -= 1
        scores[...] = p / batch

    moved = 2 * scores.nbytes + labels.nbytes + loss.nbytes
    fused: Kernel = lambda: layers.cross_entropy(scores, labels, loss)  # noqa: E731
    return KernelCase("cross-entropy, both ways", fused, naive, moved)


def product_cases(device: Device, dtype: str, order: int) -> Iterator[KernelCase]:
    """Yield a square matrix product, then each layer's forward and backward products.

    The square matrices have order `order`. The naive version is ``out[...] = a @ b``.
    """
    random = rng.generator(0, "bench")

    def matrix(rows: int, columns: int) -> Array:
        return device.put(random.random((rows, columns)).astype(dtype))

    def case(name: str, a: Array, b: Array) -> KernelCase:
        out = device.put(np.empty((a.shape[0], b.shape[1]), dtype))

        def naive() -> None:
            out[...] = a @ b

        return KernelCase(
            name,
            lambda: layers.matmul(a, b, out, device.precision),
            naive,
            a.nbytes + b.nbytes + out.nbytes,
            2 * a.shape[0] * a.shape[1] * b.shape[1],
        )

    yield case(f"square {order}", matrix(order, order), matrix(order, order))
    for n, m in LAYERS:
        h, W, error = matrix(BATCH, n), matrix(n, m), matrix(BATCH, m)
        yield case(f"{BATCH} x {n} -> {m}", h, W)
        yield case(f"{BATCH} x {n} <- {m}", error, W.T)
        yield case(f"gradient of {n} x {m}", h.T, error)

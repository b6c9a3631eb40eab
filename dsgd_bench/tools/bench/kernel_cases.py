"""Operations timed by ``bench kernels``, each in a fused and a naive version."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench import arrays
from dsgd_bench.arrays import (
    AdamRule,
    Array,
    Device,
    Scratch,
    SgdRule,
    layers,
    rng,
    updates,
)
from dsgd_bench.arrays.local_rule import EPSILON
from dsgd_bench.arrays.updates import ScratchPair

Kernel = Callable[[], None]

ACTIVATION_COLUMNS = 256
CLASSES = 100
GATHER_COLUMNS = 784
"""Column counts of the activations, the logits and the gathered rows, respectively."""

RULE = SgdRule(1e-3, 0.9, 1e-4, nesterov=True)
LR, DECAY = RULE.lr, RULE.decay

ADAMW_DECAY = 1e-2
ADAMW_RULE = AdamRule(LR, 1.0, 0.9, 0.999, 1e-8, keep=1 - LR * ADAMW_DECAY)
"""An AdamW step late in training, when both bias corrections are 1."""

BATCH = 128
LAYERS = ((784, 1024), (1024, 1024), (1024, 10))
"""Batch size, and (inputs, outputs) of the layers whose matrix products are timed."""


@dataclass(frozen=True)
class TorchUpdate:
    """The `torch.optim` step that is equivalent to a kernel, on the same vectors."""

    optimizer: str
    settings: dict[str, Any]
    model: Array
    gradient: Array
    state: dict[str, Array]


@dataclass(frozen=True)
class KernelCase:
    """One operation with its fused and naive implementations.

    Attributes
    ----------
    fused, naive : callable
        The suite's implementation, and the plain NumPy or CuPy expression.
    nbytes : int
        Minimum memory traffic: each input is read once and each output written once.
    operations : int
        Floating-point operations if the operation is compute-bound, otherwise 0.
    torch_update : TorchUpdate or None
        PyTorch's equivalent, if the operation is an optimizer step.
    """

    name: str
    fused: Kernel
    naive: Kernel
    nbytes: int
    operations: int = 0
    torch_update: TorchUpdate | None = None


def vector_cases(device: Device, nbytes: int, dtype: str) -> Iterator[KernelCase]:
    """Yield the model operations, then the layer operations, on arrays of `nbytes`."""
    random = rng.generator(0, "bench")
    n = max(1, nbytes // np.dtype(dtype).itemsize)
    x, y, g, u, z = (device.put(random.random(n).astype(dtype)) for _ in range(5))
    yield from _averaging_cases(x, y, z)
    yield from _sgd_cases(x, g, u)
    yield _adamw_case(x, g, u, z)
    yield from _compensation_cases(x, y, g, u)
    yield from _layer_cases(device, x, y)


def copy_case(device: Device, nbytes: int, dtype: str) -> KernelCase:
    """Return a vector copy, the bandwidth reference for the other operations."""
    source = device.put(np.ones(max(1, nbytes // np.dtype(dtype).itemsize), dtype))
    out = device.put(np.zeros(source.size, dtype))

    def copy() -> None:
        np.copyto(out, source)

    return KernelCase("copy", copy, copy, 2 * source.nbytes)


def add_case(nbytes: int, dtype: str) -> KernelCase:
    """Return NumPy's in-place addition, which has a higher bandwidth on some CPUs."""
    x = np.ones(max(1, nbytes // np.dtype(dtype).itemsize), dtype)
    y = x.copy()

    def add() -> None:
        np.add(y, x, out=y)

    return KernelCase("add", add, add, 3 * x.nbytes)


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


def _naive_update(x: Array, g: Array, u: Array, rule: SgdRule = RULE) -> None:
    """Compute `updates.update` naively, term by term."""
    d = g + rule.decay * x
    u *= rule.momentum
    u += d
    x -= rule.lr * (d + rule.momentum * u if rule.nesterov else u)


def _sgd_cases(x: Array, g: Array, u: Array) -> Iterator[KernelCase]:
    """Yield SGD with weight decay: plain, with Nesterov and heavy-ball momentum."""
    scratch, pair = Scratch(x), ScratchPair.like(x)
    plain = {"lr": LR, "weight_decay": DECAY}

    def descend() -> None:
        x[...] -= LR * (g + DECAY * x)

    yield KernelCase(
        "descend",
        partial(updates.descend, x, g, LR, DECAY, scratch),
        descend,
        3 * x.nbytes,
        torch_update=TorchUpdate("SGD", plain, x, g, {}),
    )
    for name, rule in (("update", RULE), ("momentum", RULE._replace(nesterov=False))):
        settings = plain | {"momentum": rule.momentum, "nesterov": rule.nesterov}
        yield KernelCase(
            name,
            partial(updates.update, x, g, u, rule, pair),
            partial(_naive_update, x, g, u, rule),
            5 * x.nbytes,
            torch_update=TorchUpdate("SGD", settings, x, g, {"momentum_buffer": u}),
        )


def _adamw_case(x: Array, g: Array, m: Array, v: Array) -> KernelCase:
    rule = ADAMW_RULE

    def naive() -> None:
        m[...] = rule.beta1 * m + (1 - rule.beta1) * g
        v[...] = rule.beta2 * v + (1 - rule.beta2) * g * g
        x[...] = rule.keep * x - rule.rate * m / (np.sqrt(v) + rule.epsilon)

    settings = {
        "lr": rule.rate,
        "betas": (rule.beta1, rule.beta2),
        "eps": rule.epsilon,
        "weight_decay": ADAMW_DECAY,
    }
    state = {"exp_avg": m, "exp_avg_sq": v}
    return KernelCase(
        "AdamW",
        partial(updates.adam, x, g, m, v, rule, ScratchPair.like(x)),
        naive,
        7 * x.nbytes,
        torch_update=TorchUpdate("AdamW", settings, x, g, state),
    )


def _compensation_cases(
    x: Array, before: Array, g: Array, u: Array
) -> Iterator[KernelCase]:
    pair, size = ScratchPair.like(x), x.nbytes

    def compensate() -> None:
        g[...] += 0.04 * g * g * (x - before)

    def compensate_adaptive() -> None:
        u[...] = 0.95 * u + 0.05 * g * g
        g[...] += 0.04 / np.sqrt(u + EPSILON) * g * g * (x - before)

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

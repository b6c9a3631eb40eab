"""Vectors that a training loop need not keep in GPU memory.

An algorithm that allocates a vector here promises to use it in a limited way. On the
host each is an ordinary vector.
"""

from dsgd_bench.algorithms.base import Worker
from dsgd_bench.arrays import Array, copy, on_gpu


def gradient_buffer(worker: Worker, x: Array) -> Array:
    """Return the vector for a gradient that only goes to one ``worker.update``.

    The update must follow in the same step, and on the same thread. A loop on a GPU
    returns a placeholder, and steps with the module's own gradients.
    """
    return worker.gradient_buffer(x)


def is_memory_scarce(worker: Worker, x: Array) -> bool:
    """Return whether `x` is the model of a training loop on a GPU."""
    return on_gpu(x) and worker.in_training_loop


def outer_state(worker: Worker, name: str, x: Array, *, is_zero: bool = False) -> Array:
    """Return a copy of `x`, or zeros, that only outer steps use and checkpoints hold.

    A loop may store it in host memory, which the GPU accesses over the bus.
    """
    vector = worker.outer_buffer(x)
    if not is_zero:
        copy(x, vector)
    return worker.state.keep(name, vector, portable=True)


def outer_gradient(worker: Worker, x: Array, *, keeps_model: bool) -> Array:
    """Return the vector in which a pseudo-gradient is averaged.

    On a GPU it is `x` itself, unless the algorithm needs its model meanwhile. Call
    this before `outer_state`, so that a resume frees this vector's saved copy first.
    """
    if on_gpu(x) and not keeps_model:
        return x
    return worker.state.keep(
        "outer gradient", worker.fabric.zeros_like(x), portable=True
    )


def model_fragments(worker: Worker, x: Array, count: int) -> list[slice]:
    """Cut the whole model into `count` fragments, and return their parts of `x`.

    In a loop `x` may be one shard of the model, of which a fragment may have no part.
    """
    return worker.split(x.size, count)

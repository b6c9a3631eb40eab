"""The peak GPU memory of a training loop, for the manual and for `recommend`.

FSDP divides the bytes per parameter by the ranks of a worker. These options add to
them:

    tau or alpha of diloco                      4
    several unsharded ranks in a worker         8
    transport="ipc", the default on one node    4 for adpsgd, and 6 in 16 bits
                                                4 for dasgd unless every=1
                                                4 to 8 for sgp and odsgd
    16-bit messages to a parameter server       2
    writes to parameters inside the block       8, except under allreduce and localsgd

Without NCCL, an all-reduce takes up to 4 bytes per parameter more. With IPC that is
at most 512 MiB of GPU memory, and otherwise pinned host memory. With IPC,
``averaged()`` takes up to 16 more, but only if twice as much is free.

This module does not import PyTorch.
"""

from dsgd_bench.algorithms.facts import Facts, Setup, evaluate_amount
from dsgd_bench.spec import communication
from dsgd_bench.spec.model_size import TRAINING_BYTES

VECTOR_BYTES = 4
"""Bytes per parameter of one vector, in float32."""

REPLICATED_VECTORS = 2
"""Further vectors in a worker of unsharded ranks: their gradient and their model."""


def peak_bytes(
    facts: Facts, setup: Setup, *, is_replicated: bool = False, offloads: bool = False
) -> float:
    """Return a worker's peak GPU bytes per parameter with AdamW, before sharding.

    It includes clipping, checkpoints and averages, but not activations or IPC windows.

    Parameters
    ----------
    is_replicated : bool
        Whether the worker has several ranks that each hold the whole model.
    offloads : bool
        Whether the outer state is in host memory.
    """
    if facts.gpu_vectors is not None:
        vectors = evaluate_amount(facts.gpu_vectors, setup)
    elif "identical" in facts.traits:  # the parameters are the only model
        vectors = evaluate_amount(facts.vectors, setup) - 2
    else:
        vectors = evaluate_amount(facts.vectors, setup)
    if setup.servers and communication.sixteen_bit_dtype(setup.settings):
        vectors += 0.5  # the encoded gradient
    vectors += REPLICATED_VECTORS * is_replicated - facts.outer_vectors * offloads
    return TRAINING_BYTES + VECTOR_BYTES * vectors

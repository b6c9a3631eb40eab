"""The buckets in which the user's ``DistributedDataParallel`` sends the gradient."""

import torch

from dsgd_bench.problems.pytorch.script_objects.traits import read_traits
from dsgd_bench.spec.communication import DDP_BUCKET_BYTES, DDP_FIRST_BUCKET_BYTES


def find_bucket_lengths(model: torch.nn.Module) -> tuple[int, int]:
    """Return the elements at which DDP sends its first bucket, and each later one."""
    if lengths := read_traits(model).bucket_lengths:
        return lengths
    first, later = DDP_FIRST_BUCKET_BYTES, DDP_BUCKET_BYTES
    trained = [p for p in model.parameters() if p.requires_grad]
    for layer in model.modules():
        if not isinstance(layer, torch.nn.parallel.DistributedDataParallel):
            continue
        if layer.bucket_bytes_cap != DDP_BUCKET_BYTES:
            first = later = layer.bucket_bytes_cap
        if layer.find_unused_parameters and not layer.static_graph:
            filled = 0  # DDP then fills them from the first parameter on
            for parameter in trained:
                if filled >= first:
                    filled, first = 0, later
                filled += parameter.nbytes
            first = filled
    elements, nbytes = sum(p.numel() for p in trained), sum(p.nbytes for p in trained)
    return max(1, first * elements // nbytes), max(1, later * elements // nbytes)

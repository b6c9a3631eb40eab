"""Model fragments that are averaged in turn, as in Streaming DiLoCo."""

from collections.abc import Callable, Sequence
from itertools import pairwise

from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.codecs import CodecName, codec_settings
from dsgd_bench.exchanges.collective.deferred_allreduce import DeferredAllReduce
from dsgd_bench.exchanges.collective.deferred_compressed_allreduce import (
    DeferredCompressedAllReduce,
)
from dsgd_bench.fabric.base import Fabric

Fragments = int | Sequence[slice]
"""The number of fragments, or their slices, which on a model's shard may be empty."""


def fragment_all_reduce(
    fabric: Fabric,
    d: Array,
    fragments: Fragments,
    codec: tuple[CodecName, float],
    state: CheckpointState,
    delay: int,
) -> DeferredAllReduce | DeferredCompressedAllReduce:
    """Return the all-reduce of the fragments of `d`, which overlaps `delay` steps."""
    if codec_settings({"codec": codec[0]})[0] == "none":
        return DeferredAllReduce(fabric, d, late=delay > 0)
    parts = [part for part in split_model(d.size, fragments) if part.stop > part.start]
    return DeferredCompressedAllReduce(fabric, d, parts, codec, state, late=delay > 0)


def split_model(size: int, fragments: Fragments) -> list[slice]:
    """Return the given slices, or else non-empty ones of nearly equal sizes."""
    if isinstance(fragments, Sequence):
        return list(fragments)
    count = min(fragments, size)
    ends = [size * number // count for number in range(count + 1)]
    return [slice(start, end) for start, end in pairwise(ends)]


def fragment_schedule(
    size: int, fragments: Fragments, every: int
) -> Callable[[int], list[slice]]:
    """Return a function from a step number (from 1) to the fragments that are due.

    Each fragment is due once per `every` steps, the last one at multiples of `every`.
    """
    parts = split_model(size, fragments)
    offsets = [every * (k + 1) // len(parts) for k in range(len(parts))]

    def due(step: int) -> list[slice]:
        return [
            part
            for part, offset in zip(parts, offsets, strict=True)
            if step > 0 and (step - offset) % every == 0 and part.stop > part.start
        ]

    return due

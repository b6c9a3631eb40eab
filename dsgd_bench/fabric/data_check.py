"""Preflight test that transfers deliver the right bytes from reallocated memory.

An RDMA library caches the registrations of buffers. If it misses that a buffer was
returned to the kernel, the NIC keeps using the old pages, and no call fails.
"""

import ctypes
from contextlib import suppress

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.errors import FabricError
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.ring_orders import ring_order
from dsgd_bench.io.hostlist import locate_hosts
from dsgd_bench.io.machine_faults import WRONG_DATA

PATTERN_ELEMENTS = 2**14
"""Number of 8-byte elements in a transfer; libraries copy small ones instead."""

BLOCKS, BLOCK_BYTES = 32, 2**21
"""Blocks that fill the gaps in the heap. Their pages are not touched."""

ROUNDS = 5
"""Allocations of each buffer. glibc moves a size to its heap after the first."""


def check_transfers(fabric: Fabric) -> None:
    """Read patterns from windows that are freed and allocated again; collective.

    Raises
    ------
    FabricError
        On all ranks, if any rank reads wrong data.
    """
    nodes = fabric.nodes()
    order = ring_order(nodes)
    source = order[order.index(fabric.rank) - 1]
    spans_nodes = len(set(nodes)) > 1
    wrong = 0
    for number in range(ROUNDS):
        wrong += not _read_pattern(fabric, source, number, spans_nodes=spans_nodes)
        if spans_nodes:
            _trim_heap()
    counts = fabric.gather(wrong)
    if any(counts):
        hosts = {node for node, count in zip(nodes, counts, strict=True) if count}
        raise FabricError(
            f"{WRONG_DATA} in {sum(counts)} of {ROUNDS * fabric.size} test reads"
            f"{locate_hosts(hosts)}, probably from a stale registration cache: "
            "export UCX_MEM_EVENTS=n before the ranks start; if that does not help, "
            "export FI_MR_CACHE_MAX_COUNT=0, or use another MPI library"
        )


def _read_pattern(
    fabric: Fabric, source: int, number: int, *, spans_nodes: bool
) -> bool:
    """Return whether the contents of a new window arrive in a new buffer."""
    window = fabric.vectors(PATTERN_ELEMENTS, np.zeros(0))
    window.local[:] = _pattern(fabric.rank, number)
    window.sync()
    received = _allocate_at_top() if spans_nodes else np.empty(PATTERN_ELEMENTS)
    received[:] = 0
    fabric.barrier()
    window.get(source, slice(0, PATTERN_ELEMENTS), received)
    window.flush(source)
    fabric.barrier()
    window.free()
    return np.array_equal(received, _pattern(source, number))


def _allocate_at_top() -> NDArray[np.float64]:
    """Return a buffer at the top of the heap, which alone is released with ``sbrk``.

    The blocks below it are freed, and take the library's allocations. The alignment
    gives it the same address in the next round, even if the heap has grown a little.
    """
    blocks = [np.empty(BLOCK_BYTES, np.uint8) for _ in range(BLOCKS)]
    start = -blocks[-1].ctypes.data % (BLOCK_BYTES // 2)
    return blocks[-1][start:].view(np.float64)[:PATTERN_ELEMENTS]


def _pattern(rank: int, number: int) -> NDArray[np.float64]:
    """Return values that differ from zero, and between ranks, rounds and positions."""
    first = 1 + (rank * ROUNDS + number) * PATTERN_ELEMENTS
    return np.arange(first, first + PATTERN_ELEMENTS, dtype=np.float64)


def _trim_heap() -> None:
    """Return free memory to the kernel, as glibc does by itself after larger models."""
    with suppress(AttributeError):  # only glibc has the function
        ctypes.CDLL(None).malloc_trim(ctypes.c_size_t(0))

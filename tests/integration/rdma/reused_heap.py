"""Placement of windows on heap memory that was registered and then released.

Whether a short trial gets such memory by itself depends on the gaps in its heap. Only
ordinary calls are used, which are harmless if the registration cache works.
"""

import ctypes

import numpy as np
from mpi4py import MPI

from dsgd_bench.fabric.mpi.allocation import allocate

MIN_BYTES, MARGIN_BYTES = 100_000, 2**16
M_MMAP_THRESHOLD = -3
MAX_ATTEMPTS = 20

libc = ctypes.CDLL(None)
libc.sbrk.restype = ctypes.c_void_p
gap_fillers = []


def register_and_release(comm, nbytes):
    """Return the registered addresses by which the heap has shrunk; collective."""
    libc.mallopt(M_MMAP_THRESHOLD, 2**24)
    top = libc.sbrk(0)
    while libc.sbrk(0) <= top:
        gap_fillers.append(np.empty(nbytes, np.uint8))
    block = np.zeros(nbytes + MARGIN_BYTES, np.uint8)
    end = block.ctypes.data + block.nbytes
    MPI.Win.Create(block, comm=comm).Free()
    del block
    libc.malloc_trim(0)
    return range(libc.sbrk(0), end)


def allocate_on_released_memory(comm, nbytes, unit):
    if nbytes < MIN_BYTES:
        return allocate(comm, nbytes, unit)
    # Any small allocation above the block keeps the heap from shrinking.
    for _ in range(MAX_ATTEMPTS):
        released = register_and_release(comm, nbytes)
        win = allocate(comm, nbytes, unit)
        middle = win.tomemory().address + nbytes // 2
        # The ranks that share a host get shared memory instead of the heap.
        if comm.allreduce(middle in released, MPI.LOR):
            return win
        win.Free()
    raise RuntimeError("no rank's window was placed on released memory")

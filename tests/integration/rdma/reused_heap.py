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

libc = ctypes.CDLL(None)
libc.sbrk.restype = ctypes.c_void_p
gap_fillers = []


def allocate_on_released_memory(comm, nbytes, unit):
    if nbytes >= MIN_BYTES:
        libc.mallopt(M_MMAP_THRESHOLD, 2**24)
        top = libc.sbrk(0)
        while libc.sbrk(0) <= top:
            gap_fillers.append(np.empty(nbytes, np.uint8))
        block = np.zeros(nbytes + MARGIN_BYTES, np.uint8)
        MPI.Win.Create(block, comm=comm).Free()
        del block
        libc.malloc_trim(0)
    return allocate(comm, nbytes, unit)

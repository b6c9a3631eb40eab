"""A count of the resources that this process holds."""

import gc
import sys
import threading
import tracemalloc
from pathlib import Path

import numpy as np
import torch

PROBE_COMMUNICATORS = 64
HANDLE_INDEX_MASK = 2**26 - 1
"""The bits of MPICH's handles that are an index; Open MPI's have no others."""


def count_resources(min_array_bytes: int) -> dict[str, int]:
    """Return the counts, without collecting garbage first.

    Arrays are counted only while `tracemalloc` is tracing.
    """
    mappings = Path("/proc/self/maps").read_text().splitlines()
    types = list(map(type, gc.get_objects()))
    counts = {
        "threads": threading.active_count(),
        "files": len(list(Path("/proc/self/fd").iterdir())),
        "shared segments": sum("/dev/shm/" in line for line in mappings),
        "communicators": _find_highest_handle(),
        "parameters": types.count(torch.nn.Parameter),
        "host arrays": _count_arrays(min_array_bytes),
    }
    if runtime := sys.modules.get("tests.support.emulated_cuda.runtime"):
        counts["pinned bytes"] = runtime.pinned_bytes()
    if torch.cuda.is_available():
        counts["GPU bytes"] = torch.cuda.memory_allocated()
    return counts


def count_hooks(*owners: object) -> int:
    """Return the hooks of modules, tensors and optimizers, and the global ones."""
    total = 0
    registries = torch.nn.modules.module, sys.modules["torch.optim.optimizer"]
    for owner in (*owners, *registries):
        for name in dir(owner):
            if name.endswith("_hooks") and isinstance(getattr(owner, name), dict):
                total += len(getattr(owner, name))
    return total


def _find_highest_handle() -> int:
    """Return a number that grows with the communicators, since MPI reuses handles."""
    from mpi4py import MPI

    probes = [MPI.COMM_SELF.Dup() for _ in range(PROBE_COMMUNICATORS)]
    highest = max(probe.py2f() & HANDLE_INDEX_MASK for probe in probes)
    for probe in probes:
        probe.Free()
    return highest


def _count_arrays(min_bytes: int) -> int:
    if not tracemalloc.is_tracing():
        return 0
    traces = tracemalloc.take_snapshot().traces
    domain = np.lib.tracemalloc_domain
    return sum(trace.domain == domain and trace.size >= min_bytes for trace in traces)

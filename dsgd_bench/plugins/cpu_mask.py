"""Protection of the CPU mask from libraries that narrow it when they are imported."""

import os
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def preserve_cpu_mask() -> Iterator[None]:
    """Restore this thread's CPU mask after the block.

    With ``OMP_PROC_BIND`` or ``OMP_PLACES``, importing PyTorch binds the thread to the
    first core. All processes that it starts would inherit that one core.
    """
    mask = os.sched_getaffinity(0) if hasattr(os, "sched_getaffinity") else None
    try:
        yield
    finally:
        if mask is not None and os.sched_getaffinity(0) != mask:
            os.sched_setaffinity(0, mask)

"""The notice that names the likely cause if the test of GPU-aware MPI crashes.

A rank cannot report its own segmentation fault, and MPI libraries replace Python's
handler of it. Rank 0 therefore announces the test in the job's output, and every rank
sets a flag that its supervising parent can read.
"""

import mmap
from collections.abc import Iterator
from contextlib import contextmanager

from dsgd_bench.io import printing

LIKELY_CAUSE = (
    "the MPI library probably reports GPU support that its transport lacks, as Open "
    "MPI does over a UCX without its CUDA modules"
)
REMEDY = "load these modules (UCX-CUDA in EasyBuild), or leave gpu.transport at 'auto'"

STARTED = f"Testing GPU-aware MPI. If that crashes, {LIKELY_CAUSE}: {REMEDY}."
ENDED = "The test of GPU-aware MPI has ended."

_is_testing = mmap.mmap(-1, 1)
"""Memory that a rank shares with a parent that has imported this module."""


@contextmanager
def announced_test(rank: int) -> Iterator[None]:
    """Announce a test of GPU-aware MPI, and its end unless the block raises."""
    _is_testing[0] = 1
    if rank == 0:
        printing.print_stderr(STARTED)
    try:
        yield
    finally:
        _is_testing[0] = 0
    if rank == 0:
        printing.print_stderr(ENDED)


def explain_crash(cause: str) -> str:
    """Add the likely cause if this rank has ended in the test."""
    return explain_failure(cause) if _is_testing[0] else cause


def explain_failure(cause: str) -> str:
    """Return the message for a test that has ended with `cause`."""
    return f"{cause} in the test of GPU-aware MPI; {LIKELY_CAUSE}: {REMEDY}"

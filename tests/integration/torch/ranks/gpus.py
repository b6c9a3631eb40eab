"""This rank's GPU, real or emulated, for checks that run in a `gpu_job`."""

import gc
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial

import torch

from dsgd_bench.pytorch import get_rank
from tests.integration.torch.ranks import rank_checks
from tests.support import emulated_cuda

IS_EMULATED = not emulated_cuda.is_cuda_build()

if IS_EMULATED:
    from tests.support.emulated_cuda import driver


def select_device() -> torch.device:
    """Make this rank's GPU the current one, and return it."""
    device = torch.device("cuda", get_rank() % torch.cuda.device_count())
    torch.cuda.set_device(device)
    return device


@dataclass
class Usage:
    """The use of one GPU in a block, which is known at the block's end.

    Attributes
    ----------
    peak_bytes : int
        Most memory that PyTorch and CuPy held at once, beyond that at the start. On a
        real GPU it is the sum of their two peaks, without IPC windows.
    synchronizations : int or None
        Times that the host waited for any GPU; None on a real one.
    bus_bytes : int or None
        Bytes that moved to or from this process's GPU memory; None on a real GPU.
    mapped_bytes : int or None
        The part of them that kernels accessed in mapped host memory.
    """

    peak_bytes: int = 0
    synchronizations: int | None = None
    bus_bytes: int | None = None
    mapped_bytes: int | None = None


@contextmanager
def measure(index: int | None = None) -> Iterator[Usage]:
    """Measure the use of the GPU `index`, by default the current one."""
    index = torch.cuda.current_device() if index is None else index
    usage = Usage()
    gc.collect()
    if IS_EMULATED:
        driver.reset_peak(index)
        held, waits = driver.live_bytes(index), driver.synchronizations()
        crossed, mapped = driver.bus_bytes(), driver.mapped_bytes()
        yield usage
        usage.bus_bytes = driver.bus_bytes() - crossed
        usage.mapped_bytes = driver.mapped_bytes() - mapped
        usage.peak_bytes = driver.peak_bytes(index) - held
        usage.synchronizations = driver.synchronizations() - waits
        return
    from dsgd_bench.arrays.cuda import AllocationTracker

    torch.cuda.reset_peak_memory_stats(index)
    held = torch.cuda.memory_allocated(index)
    with AllocationTracker() as cupy:
        yield usage
    usage.peak_bytes = torch.cuda.max_memory_allocated(index) - held + cupy.peak


def take_races() -> list[str]:
    """Return the races since the last call, which only an emulated GPU detects."""
    return driver.take_races() if IS_EMULATED else []


def count_overlapping_inputs() -> int:
    """Return how many inputs of ufuncs the emulator has copied since the last call."""
    arrays = sys.modules.get("tests.support.emulated_cuda.arrays")
    return arrays.launches.pop("overlapping input", 0) if arrays else 0


def main(checks: Mapping[str, rank_checks.Check]) -> None:
    """Run the requested checks on this rank's GPU. A race fails a check."""
    select_device()
    gc.freeze()  # each pause collects garbage, which the imports make slow
    rank_checks.main({name: partial(_run, check) for name, check in checks.items()})


def _run(check: rank_checks.Check) -> None:
    check()
    assert not count_overlapping_inputs(), "CuPy copies a second view of an output"
    races = take_races()
    assert not races, "a synchronization is missing:\n" + "\n".join(races)

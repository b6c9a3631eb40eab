"""A GPU-aware MPI with planted faults, for emulated GPUs on two pretended nodes.

Every process of a command calls `install` from its ``sitecustomize``. Staging is made
slow, so that an intact library always has the higher rate.
"""

import os
import signal
import sys
import threading
import time

from dsgd_bench.fabric.mpi import gpu_support
from tests.support.emulated_cuda import arrays, cupy_modules

STAGING_SECONDS = 0.25


def install(fault: str) -> None:
    cupy_modules.install()
    gpu_support.query_library = lambda *_: True
    if "PMI_RANK" not in os.environ:
        return
    from mpi4py import MPI

    MPI.Get_processor_name = lambda: f"node{MPI.COMM_WORLD.rank % 2}"
    if fault != "crash of messages":
        arrays.ndarray.__dlpack__ = lambda x, stream=None, **options: (
            x.values.__dlpack__(**options)
        )
        arrays.ndarray.__dlpack_device__ = lambda x: x.values.__dlpack_device__()
    _plant_in_windows(fault)
    if "dsgd_bench.study.ranks.gpu_aware_launch" in sys.orig_argv:
        shorten_self_test()


def _plant_in_windows(fault: str) -> None:
    from dsgd_bench.fabric.mpi.device_window import DeviceWindow

    put, puts = DeviceWindow.put, []

    def faulty_put(window, values, rank, part):
        puts.append(rank)
        if fault == "crash" or (fault == "small aperture" and part.stop > 2**15):
            signal.raise_signal(signal.SIGSEGV)
        elif fault == "hang":
            signal.pause()
        elif fault == "slow" and values.size > 2**13 and len(puts) > 4:  # timed
            time.sleep(6 * STAGING_SECONDS)
        # One rank's third put is lost, so that its target reads the earlier values.
        is_lost = fault == "stale" and len(puts) == 3 and rank == 1
        if fault == "stale on helpers":
            is_lost = threading.current_thread() is not threading.main_thread()
        if not is_lost:
            put(window, values, rank, part)

    DeviceWindow.put = faulty_put


def shorten_self_test() -> None:
    from dsgd_bench.fabric.gpu import gpu_aware_self_test, staging

    def slow_down(owner, name):
        method = getattr(owner, name)
        setattr(owner, name, lambda *x: time.sleep(STAGING_SECONDS) or method(*x))

    gpu_aware_self_test.LENGTHS, gpu_aware_self_test.REPETITIONS = (1, 2**14), 1
    gpu_aware_self_test.IDLE_SECONDS = 0.0
    slow_down(staging.StagedMessages, "wait")
    slow_down(staging.MappedWindow, "flush")

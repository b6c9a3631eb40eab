"""Checks of `DistributedOptimizer` on emulated GPUs that pose as AMD's."""
# ruff: noqa: E402 - the other checks import the CuPy adapter, which reads the platform

from tests.support.emulated_cuda import rocm
from tests.support.sweeps import sweep

rocm.install()

import numpy as np
import torch

from tests.integration.torch.ranks import gpus, loop_gpu
from tests.integration.torch.ranks.loop_cases import ASYNCHRONOUS
from tests.integration.torch.ranks.loop_gpu import train_on
from tests.integration.torch.ranks.loop_habits import warnings_of_any_rank
from tests.integration.torch.ranks.loop_sixteen_bit import (
    CASES,
    sixteen_bits_lose_no_update,
)


def synchronous_algorithms_equal_the_cpu():
    loop_gpu.synchronous_algorithms_equal_the_cpu(first=1)


def asynchronous_algorithms_run_with_both_kinds_of_windows():
    for first, transport in enumerate(("ipc", "staged"), 1):
        for name in sweep(ASYNCHRONOUS, first):
            model = train_on("cuda", name, {"transport": transport})
            assert np.isfinite(model).all(), (name, transport)


def sixteen_bits_travel_through_rccl():
    sixteen_bits_lose_no_update("cuda", CASES[:3], collectives="nccl")


def the_warning_of_a_shared_gpu_names_rccl():
    with warnings_of_any_rank() as printed, torch.cuda.device(0):
        train_on("cuda", "allreduce", {})
    (line,) = printed
    assert "IPC instead of RCCL, because 2 ranks share a GPU, and RCCL needs" in line


if __name__ == "__main__":
    gpus.main(globals())

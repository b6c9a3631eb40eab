"""Checks of `DistributedOptimizer` on GPUs, real or emulated; see `gpus`."""

from contextlib import nullcontext
from unittest.mock import patch

import numpy as np
import torch

from dsgd_bench.pytorch import DistributedOptimizer
from tests.integration.torch.ranks import (
    gpus,
    loop_gpu_bench,
    loop_gpu_mutations,
    loop_gpu_overlap,
)
from tests.integration.torch.ranks.loop_cases import (
    ASYNCHRONOUS,
    RANK,
    SYNCHRONOUS,
    flat,
    sgd_for,
)
from tests.integration.torch.ranks.loop_habits import warnings_of_any_rank
from tests.integration.torch.ranks.loop_sixteen_bit import (
    CASES,
    sixteen_bit_osgp_is_exact_on_gpus,  # noqa: F401 (a check of this job)
    sixteen_bits_lose_no_update,
)
from tests.support.sweeps import sweep


def train_on(device, name, settings):
    """Return the final model. A side stream gets no implicit order from CUDA."""
    torch.manual_seed(RANK)
    model, batches = torch.nn.Linear(6, 4).double(), torch.randn(5, 8, 6).double()
    with torch.cuda.stream(torch.cuda.Stream()):
        inner = sgd_for(name, model.to(device))
        with DistributedOptimizer(
            model, inner, name, steps_per_epoch=4, **settings
        ) as optimizer:
            for batch in () if optimizer.serves else batches:
                optimizer.zero_grad()
                model(batch.to(device)).square().mean().backward()
                optimizer.step()
        return flat(model.cpu())


def synchronous_algorithms_equal_the_cpu(first=0):
    for name, settings in sweep(SYNCHRONOUS, first):
        on_gpu, on_cpu = (train_on(each, name, settings) for each in ("cuda", "cpu"))
        np.testing.assert_allclose(on_gpu, on_cpu, rtol=0, atol=1e-9, err_msg=name)


def powersgd_copies_only_its_factors_to_the_host():
    width, r = 128, 2
    factor_bytes = 4 * 3 * (2 * r * width + width)  # P, Q and the bias of each layer
    for options in {}, {"overlap_backward": True}:
        model = torch.nn.Sequential(*[torch.nn.Linear(width, width) for _ in range(3)])
        inner = torch.optim.SGD(model.cuda().parameters(), lr=0.01, fused=True)
        batch = torch.randn(4, width).cuda()
        with DistributedOptimizer(
            model, inner, "powersgd", r=r, start=2, **options
        ) as optimizer:
            for _ in range(4):
                with gpus.measure() as usage:
                    optimizer.zero_grad()
                    model(batch).square().mean().backward()
                    optimizer.step()
        # The factors go down and up, and Q goes up once more; the model has 25 times
        # their bytes.
        if gpus.IS_EMULATED:
            assert 2 * factor_bytes <= usage.bus_bytes < 3 * factor_bytes, usage


def asynchronous_algorithms_run():
    for name in sweep(ASYNCHRONOUS):
        assert np.isfinite(train_on("cuda", name, {})).all(), name


def sixteen_bits_travel_with_and_without_nccl():
    sixteen_bits_lose_no_update("cuda", sweep(CASES), collectives="nccl")
    sixteen_bits_lose_no_update("cuda", CASES[:3], collectives="mpi")


def ranks_on_one_gpu_get_one_warning():
    for collectives, count in (("auto", 1), ("mpi", 0)):
        with warnings_of_any_rank() as printed, torch.cuda.device(0):
            train_on("cuda", "allreduce", {"collectives": collectives})
        assert len(printed) == count, printed
        assert all("2 ranks share a GPU" in line for line in printed)


def a_failed_test_of_ipc_gets_one_warning():
    from dsgd_bench.arrays import memory

    broken = patch.object(memory, "PeerIpcVector", side_effect=OverflowError("a byte"))
    for name, count in (("allreduce", 0), ("adpsgd", 1)):
        with warnings_of_any_rank() as printed, broken if RANK else nullcontext():
            assert np.isfinite(train_on("cuda", name, {})).all()
        assert len(printed) == count, printed
        assert all("AD-PSGD" in x and "(a byte)" in x for x in printed)


if __name__ == "__main__":
    others = vars(loop_gpu_bench) | vars(loop_gpu_overlap) | loop_gpu_mutations.CHECKS
    gpus.main(others | globals())

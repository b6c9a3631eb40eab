"""The peak GPU memory of training loops and benchmark trials, and its formulas."""

import pytest

from tests.support import emulated_cuda
from tests.support.processes.rank_jobs import check_cases

pytestmark = [pytest.mark.slow, pytest.mark.timeout(660)]

CHECKS = (
    "allreduce",
    "overlapped",
    "localsgd",
    "adpsgd",
    "adpsgd_shared",
    "sgp",
    "osgp",
    "odsgd_colocated",
    "dasgd",
    "diloco",
    "diloco_offloaded",
    "diloco_streaming",
    "ipc_adds_what_the_manual_says",
    "averaging_on_the_gpu_adds_what_the_manual_says",
    "dasgd_without_sum_buffers_loses_no_update",
    "spared_vectors_change_no_result",
    "sixteen_bits_need_no_further_vector",
    "no_rank_allocates_on_the_gpu_of_the_server",
    "pinned_memory_is_what_the_manual_says",
)


@pytest.mark.parametrize(
    ("ranks", "check"),
    check_cases(2, CHECKS),
)
def test_peak_memory(gpu_job, ranks, check):
    if check.startswith("pinned") and emulated_cuda.is_cuda_build():
        pytest.skip("only emulated GPUs count pinned memory")
    gpu_job(ranks, "loop_gpu_memory").check(check)


@pytest.mark.parametrize(
    ("ranks", "check"),
    [
        *check_cases(2, ["one_node", "accumulated"]),
        *check_cases(3, ["staged"]),
        *check_cases(4, ["grouped"]),
    ],
)
def test_a_workload_fits_what_the_memory_check_reserves(gpu_job, ranks, check):
    if emulated_cuda.is_cuda_build():
        pytest.skip("only emulated GPUs give the joint peak of PyTorch and CuPy")
    gpu_job(ranks, "workload_gpu_memory").check(check)

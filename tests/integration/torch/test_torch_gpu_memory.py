"""The peak GPU memory of a training loop: the manual's table, and the formula."""

import pytest

from tests.support import emulated_cuda
from tests.support.rank_jobs import check_cases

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
    "dasgd_without_sum_buffers_loses_no_update",
    "spared_vectors_change_no_result",
    "sixteen_bits_need_no_further_vector",
    "no_rank_allocates_on_the_gpu_of_the_server",
    "pinned_memory_is_what_the_manual_says",
)


@pytest.mark.parametrize(
    ("ranks", "check"),
    check_cases(2, CHECKS, ci=["allreduce", "adpsgd", "osgp", "dasgd"]),
)
def test_peak_memory(gpu_job, ranks, check):
    if check.startswith("pinned") and emulated_cuda.is_cuda_build():
        pytest.skip("only emulated GPUs count pinned memory")
    gpu_job(ranks, "loop_gpu_memory").check(check)

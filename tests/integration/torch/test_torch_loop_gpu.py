"""`DistributedOptimizer` on two GPUs, which are emulated with a CPU-only PyTorch."""

import pytest

from tests.support.rank_jobs import check_cases

pytestmark = [pytest.mark.slow, pytest.mark.timeout(660)]

CHECKS = (
    "synchronous_algorithms_equal_the_cpu",
    "asynchronous_algorithms_run",
    "ranks_on_one_gpu_get_one_warning",
)


@pytest.mark.parametrize(("ranks", "check"), check_cases(2, CHECKS))
def test_on_gpus(gpu_job, ranks, check):
    gpu_job(ranks, "loop_gpu").check(check)

"""On one node, vectors move between GPUs without NCCL and without host memory."""

import pytest

from tests.support import emulated_cuda
from tests.support.processes.rank_jobs import check_cases

pytestmark = [pytest.mark.slow, pytest.mark.timeout(660)]

COUNTS = "trials_stay_on_the_gpus", "loops_stay_on_the_gpus"
CHECKS = (
    *COUNTS,
    "loops_equal_staged_loops",
    "collectives_take_several_rounds",
    "replicas_are_averaged_over_slow_links",
)


@pytest.mark.parametrize(
    ("ranks", "check"),
    check_cases(1, COUNTS)
    + check_cases(2, CHECKS, ci=["trials_stay_on_the_gpus"])
    + check_cases(3, CHECKS),
)
def test_one_node(gpu_job, ranks, check):
    if check in COUNTS and emulated_cuda.is_cuda_build():
        pytest.skip("a real GPU does not count its bus traffic")
    gpu_job(ranks, "gpu_one_node").check(check)

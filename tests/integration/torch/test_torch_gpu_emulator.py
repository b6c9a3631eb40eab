"""The emulated GPU counts correctly, and detects what CUDA leaves unordered."""

import pytest

from tests.support import emulated_cuda
from tests.support.processes.rank_jobs import check_cases

pytest.importorskip("torch", reason="PyTorch is an extra, and not installed")

REASON = emulated_cuda.why_unavailable()
pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(660),
    pytest.mark.skipif(bool(REASON), reason=REASON),
]

CHECKS = (
    "unordered_streams_race",
    "reads_and_disjoint_writes_do_not_race",
    "only_the_default_streams_wait_for_each_other",
    "a_copy_reaches_the_host_only_when_awaited",
    "the_source_of_a_copy_must_not_change",
    "the_source_of_a_staged_copy_may_change",
    "memory_and_synchronizations_are_counted",
    "freed_blocks_stay_reserved_for_their_stream",
    "a_second_view_of_an_output_is_copied",
    "bytes_on_the_bus_are_counted",
    "host_and_device_operands_do_not_mix",
)


@pytest.mark.parametrize(("ranks", "check"), check_cases(1, CHECKS))
def test_emulator(gpu_job, ranks, check):
    gpu_job(ranks, "gpu_emulator_checks").check(check)

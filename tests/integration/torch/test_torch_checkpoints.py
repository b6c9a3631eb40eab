"""Checkpoints of a training loop: settings, signals, memory and failed writes."""

import os
import platform

import pytest

from tests.support.processes.rank_jobs import check_cases

CHECKS = (
    "other_settings_are_right_or_refused",
    "a_signal_to_one_rank_leads_to_one_checkpoint",
    "watching_for_signals_makes_no_rank_wait",
    "loader_processes_outlive_a_signal_from_outside",
    "tensors_arrive_unchanged_and_equal_ones_are_shared",
    "a_failed_write_leaves_the_earlier_checkpoint",
    "a_checkpoint_takes_little_memory",
    "a_state_without_settings_repeats_no_outer_step",
    "full-disk",  # it ends the launch
)

CAN_MEASURE = platform.libc_ver()[0] == "glibc" and os.access(
    "/proc/self/clear_refs", os.W_OK
)


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("ranks", "check"),
    [*check_cases(2, CHECKS), *check_cases(3, CHECKS[1:7])],
)
def test_checkpoints(job, ranks, check):
    if "memory" in check and not CAN_MEASURE:
        pytest.skip("peak memory is measured through glibc and /proc")
    if check != "full-disk":
        job(ranks, "loop_checkpoints").check(check)
        return
    result = job(ranks, "loop_checkpoints").run(check)
    assert result.returncode
    assert "earlier checkpoints are intact: free some space" in result.stderr
    assert "Traceback" not in result.stderr
    assert "not all ranks ended" not in result.stderr

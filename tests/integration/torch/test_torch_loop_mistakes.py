"""Mistakes in a training script that would otherwise go unnoticed."""

import pytest

from tests.support.processes.rank_jobs import check_cases

pytestmark = [pytest.mark.slow, pytest.mark.timeout(660)]

CHECKS = (
    "different_calls_are_rejected",
    "a_server_waits_for_its_own_call",
    "metrics_of_different_lines_are_rejected",
    "branches_of_one_exchange_are_accepted",
    "metrics_that_meet_in_a_helper_are_reported",
    "slow_ranks_with_more_messages_are_not_a_deadlock",
    "a_call_on_one_rank_is_reported",
    "only_the_gathering_rank_replaces_a_checkpoint",
    "a_checkpoint_that_appears_during_a_write_is_kept",
    "no_rank_leaves_a_stub_or_replaces_an_unsigned_checkpoint",
    "files_of_single_ranks_are_written",
    "a_part_never_replaces_the_state_of_other_ranks",
    "the_inner_optimizer_rejects_the_state_of_its_wrapper",
    "identical_data_is_reported",
    "equal_gradients_without_data_raise_no_alarm",
    "a_summed_loss_is_reported",
    "clipping_before_the_average_is_reported",
    "clipping_in_a_step_hook_acts_on_the_average",
    "overlapping_blocks_leave_clipping_unobserved",
)
FAILURES = {
    "lone-evaluation": "rank 0 entered averaged(), but rank 1 called average_metric()",
    "lone-save": "but rank 1 waits for it in a collective of torch.distributed",
    "uneven-collectives": "rank 0 has ended training, but rank 1 waits for it",
    "early-load": "wrap the optimizer first, and load the state into the wrapper",
    "clipped-norm": "was clipped before step() averages it",
    "clipped-value": "was clipped before step() averages it",
}

BLOCKED_IN_GLOO = ("lone-save", "uneven-collectives")
"""Failures after which Gloo raises an exception of its own on the other ranks."""


@pytest.mark.parametrize(("ranks", "check"), check_cases(3, [*CHECKS, *FAILURES]))
def test_mistakes(job, ranks, check):
    if check in CHECKS:
        job(ranks, "loop_mistakes").check(check)
        return
    result = job(ranks, "loop_mistakes").run(check)
    assert result.returncode
    assert FAILURES[check] in result.stderr
    if check not in BLOCKED_IN_GLOO:
        assert ("Traceback" in result.stderr) == (check == "early-load")
    assert "not all ranks ended" not in result.stderr

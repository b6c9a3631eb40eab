"""`BalancedSampler` on several ranks; the checks are in `ranks.loop_balancing`."""

import pytest

from tests.support.processes.rank_jobs import check_cases

pytest.importorskip("torch", "2.6", reason="fully_shard is public from PyTorch 2.6 on")

pytestmark = [pytest.mark.slow, pytest.mark.timeout(660)]

CHECKS = (
    "allreduce_equals_one_process",
    "short_steps_share_their_reports",
    "a_batch_of_one_sample_is_reported",
    "clipping_before_the_average_is_reported",
    "a_lost_position_is_reported",
    "an_unfinished_first_period_is_reported",
    "workers_that_train_alone_are_reported",
    "an_ignored_stop_signal_is_reported",
    "accumulation_takes_the_steps_of_equal_shares",
    "unequal_shares_keep_the_overlap",
    "fixed_shares_and_limits_are_kept",
    "a_busy_rank_holds_nobody_up",
    "loader_processes_lose_no_sample",
    "checkpoints_resume_in_mid_epoch",
    "a_checkpoint_keeps_the_batch_that_was_claimed_ahead",
    "a_loader_may_prefetch_across_epochs",
    "batch_norm_gets_two_samples",
    "ranks_may_skip_their_own_batches",
    "the_manuals_loop_evaluates_together_and_resumes",
    "a_checkpoint_resumes_with_other_ranks_and_batches",
    "an_epoch_may_end_early",
    "schedules_follow_all_ranks",
    "a_schedule_of_own_steps_is_reported",
    "a_lost_gain_is_reported_once",
    "differing_samplers_are_rejected",
    "too_many_epochs_are_rejected",
    "differing_epochs_are_rejected",
)

CASES = [
    *check_cases(3, (*CHECKS, "other_algorithms_cover_each_epoch_once")),
    *check_cases(4, ("workers_of_several_ranks_are_balanced",)),
]


@pytest.mark.parametrize(("ranks", "check"), CASES)
def test_balanced_loop(job, ranks, check):
    job(ranks, "loop_balancing").check(check)

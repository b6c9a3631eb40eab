"""`DistributedOptimizer` on several ranks, started as users do: without ``-m mpi4py``.

The checks are in the modules that `ranks.loop_launch` imports.
"""

import pytest

from tests.support.processes.rank_jobs import check_cases

pytest.importorskip("torch", reason="PyTorch is an extra, and not installed")

pytestmark = [pytest.mark.slow, pytest.mark.timeout(660)]

PASTE = "pasted_plans_run_as_ranked"
NUMBERS = (
    "equals_ddp",
    "sixteen_bits_lose_no_update",
    "sixteen_bit_osgp_conserves_its_mass",
    "sixteen_bit_osgp_resumes_bit_for_bit",
    "a_scaled_gradient_is_not_an_overflow",
    "impossible_formats_are_rejected",
    "equals_study",
    "resumes_exactly",
    "uneven_steps_are_averaged",
    "draining_loses_no_gradient",
    "server_follows_the_scheduler",
    "late_gradients_keep_their_learning_rate",
    "colocated_adamw_equals_one_process",
    "plug_in_runs",
    "printed_calls_train",
    "mixed_precision_and_several_optimizers",
    "forward_pass_begins_the_step",
    "pairs_act_as_one_worker",
    "rejects_differing_ranks",
    "rejects_misuse",
    "overlap_changes_no_result",
    "overlap_within_a_worker_changes_no_result",
    "states_resume_with_or_without_overlap",
    "impossible_overlap_is_rejected",
)

HABITS = (
    "fused_optimizers_keep_channels_last",
    "saved_modules_are_plain",
    "compiled_models_equal_eager_ones",
    "weights_loaded_first_are_the_initial_model",
    "weight_clipping_equals_plain_pytorch",
    "local_steps_in_place_equal_those_on_a_copy",
    "members_see_the_current_weights",
    "members_wait_for_their_leader_on_the_cpu",
    "parameter_groups_keep_their_rates",
    "step_hooks_see_the_real_optimizer",
    "all_ranks_skip_an_overflow_together",
    "drifted_replicas_end_as_rank_0",
    "buffers_follow_the_chosen_rule",
    "an_early_leaver_stalls_no_algorithm",
    "metrics_and_decisions_are_shared",
    "a_lone_collective_call_is_reported",
    "nested_blocks_equal_separate_ones",
    "plug_ins_have_their_own_context",
    "steps_without_a_gradient_survive_the_fill_of_cupy",
    "transports_agree",
    "loader_processes_know_their_rank",
    "a_failing_trace_does_not_end_the_training",
    "mistakes_are_named_at_the_next_step",
    "ddp_is_found_anywhere_around_the_model",
    "unusual_buffers_survive_averaging_and_resuming",
    "a_gradient_of_negative_zero_is_a_step",
    "changes_that_averaging_dilutes_are_reported",
    "weights_that_rank_0_loads_last_are_the_result",
    "released_states_resume",
)

PROPERTIES = (
    "read_only_actions_change_nothing",
    "writes_take_effect_or_are_rejected",
    "weights_loaded_last_are_the_result",
    "gathered_states_resume",
    "ranks_that_have_left_are_gathered",
    "push_sum_averages_hold_every_gradient_once",
    "diloco_keeps_its_outer_momentum_on_other_ranks",
    "equal_replicas_are_stored_once",
    "foreign_states_are_rejected",
    "stored_gathered_states_resume",
    "process_group_has_the_ranks",
)

FAILURES = {
    "overflow_float16": "has overflowed on the wire, where float16 holds at most",
    "uneven": "rank 1 left the DistributedOptimizer block after 7 steps, but rank",
    "uneven-pair": "but rank 1 of the same worker left the DistributedOptimizer block",
    "uneven-gossip": "after 10 steps, but rank 1 takes more, and dpsgd is synchronous",
    "exception": "rank 1 raised ValueError, so all ranks are stopped",
    "exception-before": "rank 1 raised ValueError, so all ranks are stopped",
    "exit": "rank 1 raised SystemExit, so all ranks are stopped",
    "exit-before": "rank 1 ended without entering the DistributedOptimizer block",
    "empty": "rank 1 left the DistributedOptimizer block without a step",
    "moved": "call model.to() before the block",
    "lone-save": "rank 1 called state_dict() after 3 steps",
    "handler": "the handler has saved the model",
    "handler-thread": "the handler has saved the model",
    "handler-after-start": "both handlers have saved",
    "without-arrays": "the state lacks the arrays of diloco",
    "resumed-on-one-rank": "some ranks resume, but rank 1 does not",
    "never-stepped": "but its step() was never called",
    "never-finished": "ended without calling finish()",
    "missed-hook": "step() follows no training forward pass of the model",
    "nested": "but rank 1 waits for it in another block",
    "nested-asynchronous": "but rank 1 waits for it in another block",
    "nested-pair": "but rank 1 of the same worker called step()",
    "written-on-a-member": "parameter last.bias was written to on rank 1",
}

IN_CI = (
    "equals_ddp",
    "equals_study",
    "server_follows_the_scheduler",
    "colocated_adamw_equals_one_process",
    "plug_in_runs",
    "mixed_precision_and_several_optimizers",
    "pairs_act_as_one_worker",
    "rejects_misuse",
    "states_resume_with_or_without_overlap",
    "buffers_follow_the_chosen_rule",
    "released_states_resume",
    "uneven",
)

# A failure ends its launch, so it follows the checks of that launch.
CASES = [
    *check_cases(2, ["gathered_states_of_every_algorithm_resume"]),
    *check_cases(2, [*NUMBERS, PASTE, *HABITS, *PROPERTIES, *FAILURES], IN_CI),
    *check_cases(
        3,
        [
            "equals_ddp",
            "colocated_adamw_equals_one_process",
            *HABITS,
            *PROPERTIES,
            "exception",
        ],
    ),
    *check_cases(4, [*NUMBERS, "uneven-pair"]),
]


@pytest.mark.parametrize(("ranks", "check"), CASES)
def test_loop(job, ranks, check):
    if check not in FAILURES:
        job(ranks, "loop_launch").check(check)
        return
    result = job(ranks, "loop_launch").run(check)
    assert result.returncode, result.stdout + result.stderr
    assert FAILURES[check] in result.stderr
    raises = check in ("exception", "exception-before", "handler", "handler-thread")
    assert ("Traceback" in result.stderr) == raises, result.stderr
    assert "not all ranks ended" not in result.stderr

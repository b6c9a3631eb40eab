"""`DistributedOptimizer` on several ranks, started as users do: without ``-m mpi4py``.

The checks are in the modules that `ranks.loop_launch` imports.
"""

import subprocess
import sys

import pytest

from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.ranks import launch
from tests.support.paths import ROOT
from tests.support.rank_jobs import check_cases

pytest.importorskip("torch", reason="PyTorch is an extra, and not installed")

pytestmark = [pytest.mark.slow, pytest.mark.timeout(660)]

NUMBERS = (
    "equals_ddp",
    "sixteen_bits_lose_no_update",
    "a_scaled_gradient_is_not_an_overflow",
    "impossible_formats_are_rejected",
    "equals_study",
    "resumes_exactly",
    "uneven_steps_are_averaged",
    "draining_loses_no_gradient",
    "server_follows_the_scheduler",
    "late_gradients_keep_their_learning_rate",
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
    "drifted_replicas_end_as_their_mean",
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


def run_cases(ranks, *names, module="loop_launch"):
    machine, python = Machine(), sys.executable
    command = launch.launcher_command(ranks, machine, python)
    return subprocess.run(
        [*command, python, "-m", f"tests.integration.torch.ranks.{module}", *names],
        cwd=ROOT,
        env=launch.launcher_environment(ranks, machine, python),
        capture_output=True,
        text=True,
        timeout=600,
        check=False,
    )


def assert_passed(result, checks):
    passed = [
        line.split()[1] for line in result.stdout.splitlines() if "passed" in line
    ]
    assert passed == list(checks), result.stdout + result.stderr


def assert_failed(result, failure):
    assert result.returncode, result.stdout + result.stderr
    assert FAILURES[failure] in result.stderr
    raises = failure in ("exception", "exception-before", "handler", "handler-thread")
    assert ("Traceback" in result.stderr) == raises, result.stderr
    assert "not all ranks ended" not in result.stderr


def verify(job, check):
    if check in FAILURES:
        assert_failed(job.run(check), check)
    else:
        job.check(check)


# A failure ends its launch, so it comes last and needs no launch of its own.
@pytest.mark.parametrize(
    ("ranks", "check"),
    check_cases(2, [*NUMBERS, "uneven"])
    + check_cases(4, [*NUMBERS, "uneven-pair"], ci=False),
)
def test_numbers(job, ranks, check):
    verify(job(ranks, "loop_launch"), check)


@pytest.mark.parametrize(
    ("ranks", "check"),
    check_cases(2, [*HABITS, "handler"])
    + check_cases(3, [*HABITS, "exception"], ci=False),
)
def test_ordinary_code(job, ranks, check):
    verify(job(ranks, "loop_launch"), check)


@pytest.mark.parametrize(
    ("ranks", "check"),
    check_cases(2, PROPERTIES) + check_cases(3, PROPERTIES, ci=False),
)
def test_every_algorithm(job, ranks, check):
    verify(job(ranks, "loop_launch"), check)


@pytest.mark.parametrize(
    ("ranks", "check"),
    check_cases(3, ["equals_ddp", "an_early_leaver_stalls_no_algorithm", "exception"]),
)
def test_odd_rank_count(job, ranks, check):
    verify(job(ranks, "loop_launch"), check)


@pytest.mark.parametrize(
    "failure",
    sorted(FAILURES.keys() - {"uneven", "uneven-pair", "handler", "exception"}),
)
def test_failures_end_the_job_with_a_message(job, failure):
    verify(job(2, "loop_launch"), failure)

"""The adapters for Trainer, Lightning and Accelerate, and their examples."""

import re
from importlib.util import find_spec

import pytest

from tests.support.paths import ROOT
from tests.support.processes.rank_jobs import check_cases
from tests.support.processes.user_scripts import run_script

pytestmark = [pytest.mark.slow, pytest.mark.timeout(660)]

MISSING = [x for x in ("accelerate", "lightning", "transformers") if not find_spec(x)]

ADAPTERS = (
    "released_checkpoints_resume",
    "metrics_of_a_training_step_make_no_rank_wait",
    "evaluated_and_saved_models_are_the_plain_loops_average",
    "a_run_resumes_to_the_same_weights",
    "asynchronous_algorithms_evaluate_and_save_one_model",
    "overlapped_forms_evaluate_save_and_resume",
    "osgp_survives_a_collective_in_every_step",
    "a_checkpoint_of_ddp_resumes",
    "a_script_without_the_adapter_resumes",
    "weights_that_were_changed_in_a_checkpoint_are_kept",
    "parameters_can_be_unfrozen_during_training",
    "accelerate_loads_the_average_and_ends_with_the_script",
    "an_optimizer_that_was_not_prepared_is_rejected",
    "a_wait_for_a_rank_in_another_collective_raises",
    "early_stopping_ends_with_the_best_average",
    "asynchronous_ranks_may_have_uneven_epochs",
    "no_rank_waits_for_another_within_an_epoch",
    "an_overflow_on_one_rank_skips_the_step_on_all",
    "a_use_of_one_replica_is_reported",
    "lightning_tunes_and_optimizes_manually",
    "other_parallelism_is_rejected",
    "what_cannot_be_honored_is_rejected",
    "misplaced_arguments_are_explained",
    "an_untested_major_version_is_reported_once",
    "a_missing_optimizer_state_is_reported",
    "a_signal_leads_to_one_checkpoint",
    "a_head_trains_on_a_bfloat16_base",
    "gossip_raises_only_the_trainers_default_clipping",
)
BALANCING = (
    "the_benchmark_trains_on_all_samples_in_each_framework",
    "balanced_allreduce_equals_one_process",
    "the_trainers_metrics_do_not_depend_on_the_shares",
    "trainer_evaluates_over_the_tokens_of_all_ranks",
    "frameworks_follow_global_progress_past_a_stalled_rank",
    "balance_works_with_loader_processes_and_other_algorithms",
    "a_rank_without_a_batch_evaluates_and_saves",
    "lightnings_epoch_metrics_count_every_sample_once",
    "trainer_logs_the_mean_loss_of_a_model_that_ignores_the_token_count",
    "claiming_ranks_stop_at_the_same_step",
    "a_balanced_epoch_continues_after_unfreezing",
    "balance_can_be_switched_at_a_checkpoint",
    "lightning_balances_short_reloaded_and_manual_epochs",
    "what_cannot_be_balanced_is_rejected",
)
EXAMPLES = (
    "the_trainer_example_learns_and_resumes",
    "the_lightning_example_learns_and_resumes",
    "the_accelerate_example_learns_and_resumes",
    "the_memory_example_measures_every_framework",
)
FAILURE = "fail_on_one_rank"
IN_CI = (
    "released_checkpoints_resume",
    "misplaced_arguments_are_explained",
    "an_untested_major_version_is_reported_once",
)


@pytest.mark.skipif(bool(MISSING), reason=f"the extras {MISSING} are not installed")
@pytest.mark.parametrize(
    ("ranks", "check"),
    check_cases(2, [*ADAPTERS, *BALANCING, *EXAMPLES, FAILURE], IN_CI),
)
def test_adapters(job, ranks, check):
    if check != FAILURE:
        job(ranks, "framework_launch").check(check)
        return
    result = job(ranks, "framework_launch").run(check)
    assert result.returncode
    assert "rank 1 raised ZeroDivisionError, so all ranks are stopped" in result.stderr
    assert "not all ranks ended" not in result.stderr


@pytest.mark.skipif(not find_spec("trl"), reason="TRL is not installed")
def test_trl_makes_no_rank_wait_and_keeps_its_steps_when_balanced(tmp_path):
    script = ROOT / "tests/integration/torch/ranks/framework_trl.py"
    process = run_script(2, script, tmp_path, cwd=tmp_path)
    assert process.returncode == 0, process.stdout + process.stderr
    assert set(re.findall(r"passed: (SFT|DPO)", process.stdout)) == {"SFT", "DPO"}

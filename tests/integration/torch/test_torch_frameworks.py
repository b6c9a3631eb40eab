"""The adapters for Trainer, Lightning and Accelerate, and their examples."""

import re
from importlib.util import find_spec

import pytest

from tests.support.paths import ROOT
from tests.support.user_scripts import run_script

SUPPORT = ROOT / "tests/integration/torch/ranks"
MISSING = [x for x in ("accelerate", "lightning", "transformers") if not find_spec(x)]

CORE = {
    "the_public_interface_is_offered",
    "released_checkpoints_resume",
    "metrics_of_a_training_step_make_no_rank_wait",
    "balanced_allreduce_equals_one_process",
    "frameworks_follow_global_progress_past_a_stalled_rank",
    "a_rank_without_a_batch_evaluates_and_saves",
    "lightnings_epoch_metrics_count_every_sample_once",
    "misplaced_arguments_are_explained",
    "a_missing_optimizer_state_is_reported",
    "the_trainers_metrics_do_not_depend_on_the_shares",
    "a_signal_leads_to_one_checkpoint",
    "a_head_trains_on_a_bfloat16_base",
    "evaluated_and_saved_models_are_the_plain_loops_average",
    "the_trainer_example_learns_and_resumes",
    "the_lightning_example_learns_and_resumes",
    "the_accelerate_example_learns_and_resumes",
}
DEFINED = {
    name
    for module in (
        "framework_cases.py",
        "framework_balancing.py",
        "framework_examples.py",
    )
    for name in re.findall(r"def (\w+)\(_?folder\)", (SUPPORT / module).read_text())
} - {"create_inputs"}


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.skipif(bool(MISSING), reason=f"the extras {MISSING} are not installed")
@pytest.mark.parametrize(
    "checks",
    [
        pytest.param(CORE, id="core", marks=pytest.mark.ci),
        pytest.param(DEFINED - CORE, id="others"),
    ],
)
def test_all_checks_pass_and_a_failed_rank_ends_the_job(checks, tmp_path):
    script = SUPPORT / "framework_launch.py"
    path = f"{SUPPORT}:{ROOT}"  # mpi4py replaces the first entry
    process = run_script(2, script, tmp_path, *checks, cwd=tmp_path, PYTHONPATH=path)
    output = f"status {process.returncode}\n{process.stdout}{process.stderr}"
    assert set(re.findall(r"passed: (\w+)", process.stdout)) == checks, output
    assert process.returncode != 0
    assert "rank 1 raised ZeroDivisionError, so all ranks are stopped" in output
    assert "not all ranks ended" not in output


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.skipif(not find_spec("trl"), reason="TRL is not installed")
def test_trl_makes_no_rank_wait_and_keeps_its_steps_when_balanced(tmp_path):
    process = run_script(2, SUPPORT / "framework_trl.py", tmp_path, cwd=tmp_path)
    assert process.returncode == 0, process.stdout + process.stderr
    assert set(re.findall(r"passed: (SFT|DPO)", process.stdout)) == {"SFT", "DPO"}

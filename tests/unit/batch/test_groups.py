"""Grouping of trials into jobs, and their estimated cost."""

import pytest

from dsgd_bench import cli
from dsgd_bench.study.submission import submit
from tests.support.processes.slurm_jobs import (
    build_submission,
    replace_in_file,
    run_submit,
)

TRIAL_SECONDS = 38.0  # per trial: 100 steps of 0.36 s, plus 2 s of start-up


def test_groups_trials_by_rank_count_in_study_order(submit_folder):
    submission = build_submission(submit_folder)
    groups = submit.plan_submission(submission).groups
    assert [group.ranks for group in groups] == [1, 4]
    for group in groups:
        same = [
            trial for trial in submission.study.trials if trial.ranks == group.ranks
        ]
        assert list(group.trials) == same


def test_core_hours_are_cores_times_hours(submit_folder):
    replace_in_file(
        submit_folder / "machine.toml", ("cores_per", "exclusive = false\ncores_per")
    )
    one, four = submit.plan_submission(build_submission(submit_folder)).groups
    assert four.seconds == pytest.approx(3 * TRIAL_SECONDS)
    # 4 ranks of 2 cores; the jobs may last an hour
    assert four.core_hours == pytest.approx(3 * TRIAL_SECONDS * 8 / 3600)
    assert four.max_core_hours == pytest.approx(8.0)
    assert one.max_core_hours == pytest.approx(2.0)
    replace_in_file(
        submit_folder / "machine.toml",
        ("exclusive = false", "array = 2"),
    )
    _, four = submit.plan_submission(build_submission(submit_folder)).groups
    # two whole nodes, each with room for 3 ranks of 2 cores; two such jobs
    assert four.core_hours == pytest.approx(3 * TRIAL_SECONDS * 12 / 3600)
    assert four.max_core_hours == pytest.approx(24.0)


def test_unknown_duration_gives_no_estimate(submit_folder, slurm_control, capsys):
    replace_in_file(
        submit_folder / "study.toml", ('mode = "emulated"\nseconds = 0.36', "")
    )
    run_submit("--dry-run")
    out = capsys.readouterr().out
    assert "unknown core-hours estimated, 18 at most" in out
    assert "warning" not in out


def test_an_estimate_above_the_maximum_is_explained(submit_folder, capsys):
    replace_in_file(submit_folder / "machine.toml", ("01:00:00", "00:03:00"))
    run_submit("--dry-run", "--set=compute.seconds=3.6")
    assert "to finish, but the time limits allow 0.9 at most" in capsys.readouterr().out


def test_warns_if_a_group_exceeds_the_time_limit(submit_folder, slurm_control, capsys):
    # 114 s must fit into a job of 180 s minus a stop margin of 90 s
    replace_in_file(submit_folder / "machine.toml", ("01:00:00", "00:03:00"))
    run_submit("--dry-run")
    warning = " ".join(capsys.readouterr().out.split())
    assert (
        "3 trials on 4 ranks take about 114 s in total, more than 1 x (180 s" in warning
    )
    replace_in_file(
        submit_folder / "machine.toml",
        ("cores_per_rank", "restarts = 1\ncores_per_rank"),
    )
    run_submit("--dry-run")
    remedy = "expect 1 restart per job, or increase slurm.time beyond 4 minutes"
    assert remedy in capsys.readouterr().out


def test_rejects_a_machine_without_a_batch_system(submit_folder, slurm_control, capsys):
    (submit_folder / "machine.toml").write_text("watchdog = 60")
    run_submit(expected=cli.USAGE_ERROR)
    assert "machine.toml has no [slurm] or [local] table" in capsys.readouterr().err

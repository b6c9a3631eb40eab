"""Status of the trials and jobs of a study."""

import re

import pytest

from dsgd_bench import cli
from dsgd_bench.cli import dispatch
from dsgd_bench.config.identity import trial_id
from dsgd_bench.io import trial_folder
from tests.support.slurm_jobs import (
    build_submission,
    run_submit,
    write_marker,
)


@pytest.mark.slow
def test_counts_each_trial_once_and_shows_failure_reasons(
    submit_folder, slurm_control, capsys
):
    run_submit()
    submission = build_submission(submit_folder)
    one = [trial for trial in submission.study.trials if trial.ranks == 1]
    four = [trial for trial in submission.study.trials if trial.ranks == 4]
    (slurm_control / "queue").write_text("101|COMPLETED\n102|RUNNING\n")
    write_marker(submission, one[0], "READY")
    write_marker(submission, one[1], "STOPPED", "the job was about to end\n")
    write_marker(submission, four[0], "ERROR", "rank 3 raised ValueError: [x]\nmore\n")
    write_marker(submission, four[1], trial_folder.LEASE)
    capsys.readouterr()
    for arguments in (["results/study"], ["study.toml", "--results", "results"]):
        assert dispatch.main(["status", *arguments]) == 0
        out = capsys.readouterr().out
        assert re.findall(r"^ +1 +(\w+)", out, re.MULTILINE) == [
            "finished",
            "failed",
            "stopped",
            "running",
            "queued",
            "missing",
        ]
        assert re.search(r"101 +completed +1 +1 +3 +1 ", out)
        assert re.search(r"102 +running +4 +2 +3 +0 ", out)
        assert f"({trial_id(four[0])}) failed: rank 3 raised ValueError: [x]\n" in out
        assert "more" not in out


def test_rejects_a_folder_without_trials(submit_folder, slurm_control, capsys):
    (submit_folder / "empty").mkdir()
    assert dispatch.main(["status", "empty"]) == cli.USAGE_ERROR
    assert "contains no trials and no jobs" in capsys.readouterr().err


def test_all_trials_are_missing_before_the_first_run(
    submit_folder, slurm_control, capsys
):
    assert dispatch.main(["status", "study.toml"]) == 0
    assert re.search(r"^ +6 +missing", capsys.readouterr().out, re.MULTILINE)

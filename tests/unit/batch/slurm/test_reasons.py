"""Slurm's reasons for pending and failed jobs, as `status` prints them."""

import pytest

from dsgd_bench.cli import dispatch
from tests.support.processes.slurm_jobs import run_submit


@pytest.fixture
def read_notes(submit_folder, slurm_control, capsys):
    """Submit job 101; return a function that gives the lines of `status` about it."""
    run_submit("--set=study.ranks=1")

    def read():
        capsys.readouterr()
        assert dispatch.main(["status", "results/study"]) == 0
        lines = capsys.readouterr().out.splitlines()
        return [line for line in lines if line.startswith("job 101")]

    return read


@pytest.mark.parametrize(
    ("state", "reason", "ending"),
    [
        ("PENDING", "Priority", "Priority"),
        ("PENDING", "ReqNodeNotAvail, UnavailableNodes:n[a-b]", "n[a-b]"),
        ("PENDING", "MaxMemPerLimit", "then run `scancel 101` and submit again"),
        (
            "PENDING",
            "QOSMaxNodePerJobLimit",
            "--nodes, then run `scancel 101` and submit again",
        ),
        ("PENDING", "QOSGrpGRES", "--nodes, then run `scancel 101` and submit again"),
        ("PENDING", "JobHeldUser", "run `scontrol release 101`, or `scancel 101`"),
        ("FAILED", "BadConstraints", "then submit again"),
        ("TIMEOUT", "TimeLimit", "TimeLimit"),
    ],
)
def test_status_prints_the_reason(read_notes, slurm_control, state, reason, ending):
    (slurm_control / "queue").write_text(f"101|{state}\n")
    record = f"JobId=101 JobState={state} Reason={reason} Dependency=(null)\n"
    (slurm_control / "known").write_text(2 * record)
    (note,) = read_notes()
    assert note.startswith(f"job 101 ({state.lower()}): Slurm's reason is {reason}")
    assert note.endswith(ending)


@pytest.mark.parametrize(("reason", "count"), [("BadConstraints", 1), ("BeginTime", 0)])
def test_accounting_gives_only_lasting_reasons(
    read_notes, slurm_control, reason, count
):
    (slurm_control / "queue").write_text("101|FAILED\n")
    (slurm_control / "accounting").write_text(reason)
    assert len(read_notes()) == count


@pytest.mark.parametrize(("reason", "count"), [("BadConstraints", 1), ("Resources", 0)])
def test_a_cancelled_job_has_only_lasting_reasons(
    read_notes, slurm_control, reason, count
):
    (slurm_control / "queue").write_text("101|CANCELLED\n")
    (slurm_control / "known").write_text(f"JobState=CANCELLED Reason={reason}\n")
    assert len(read_notes()) == count


def test_a_job_that_was_submitted_again_needs_no_reason(read_notes, slurm_control):
    (slurm_control / "queue").write_text("101|FAILED\n")
    (slurm_control / "known").write_text("JobState=FAILED Reason=BadConstraints\n")
    run_submit("--set=study.ranks=1")
    assert not read_notes()

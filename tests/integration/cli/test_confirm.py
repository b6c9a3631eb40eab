"""``--confirm`` in the first command and afterwards, for every way to run a study."""

import pytest

from dsgd_bench.trace import trials
from tests.integration.cli.command_line import wait_until
from tests.support.paths import ROOT
from tests.support.runs.summaries import read_verdicts

pytestmark = pytest.mark.slow

SUBMIT = ("submit", "--machine", ROOT / "jobs" / "workstation.toml")

# AD-PSGD's lead and its own steps are both far larger than any timing noise. With
# shorter steps, a busy machine widens the interval, and the race adds dozens of seeds.
STUDY = """
study = { ranks = 2, budget = { steps = 3 } }
problem = { kind = "quadratic" }
algorithm = { kind = ["allreduce", "adpsgd", "sgp"] }
compute = { mode = "emulated", seconds = 0.02 }
slowdown = { kind = "constant", ranks = [0], factor = 12 }
"""


@pytest.fixture
def study(dsgd_bench, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return dsgd_bench.study(text=STUDY)


def read_confirmed(dsgd_bench):
    """Return the verdict at the largest size, after checking that only it has raced."""
    folder = dsgd_bench.folder / "results" / "tiny"
    stored = trials.read_trials(folder)
    largest = max(trial.ranks for trial in stored)
    added = {(x.ranks, x.algorithm.kind) for x in stored if x.repeat >= 3}
    assert added == {(largest, "allreduce"), (largest, "adpsgd")}
    verdict = read_verdicts(folder)[-1]
    assert (verdict["winner"], verdict["rival"]) == ("adpsgd", "allreduce")
    assert verdict["speedup_interval"]
    return verdict


def test_a_simulation_confirms_the_largest_size_once(dsgd_bench, study):
    command = "simulate", study, "--ranks", "2,3", "-j", "1"
    assert "--confirm" in dsgd_bench(*command).stdout
    for options in ["--confirm"], ["--confirm"], []:
        process = dsgd_bench(*command, *options)
        assert process.returncode == 0, process.stderr
        assert read_confirmed(dsgd_bench)["speedup_is_significant"]


def test_the_ranks_of_an_enclosing_job_confirm(dsgd_bench, study):
    process = dsgd_bench.in_job(2, "run", study, "--confirm")
    assert process.returncode == 0, process.stderr
    read_confirmed(dsgd_bench)


@pytest.mark.parametrize("finished", ["adpsgd", "allreduce,adpsgd,sgp"])
def test_a_submitted_job_confirms_trials_that_finished_before(
    dsgd_bench, study, finished
):
    dsgd_bench("run", study, "--set", f"algorithm.kind={finished}")
    process = dsgd_bench(*SUBMIT, study, "--confirm")
    assert process.returncode == 0, process.stderr
    (job,) = dsgd_bench.folder.glob("results/tiny/jobs/0001-*")
    wait_until((job / "ended.txt").exists)
    assert (job / "ended.txt").read_text() == "completed", (job / "job.log").read_text()
    read_confirmed(dsgd_bench)
    assert "nothing to submit" in dsgd_bench(*SUBMIT, study, "--confirm").stdout

"""A benchmark's form that fails is tried once, and another replaces it."""

import os
from collections import Counter

import pytest

import dsgd_bench as db
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study import outcomes, runner
from dsgd_bench.study.ranks import crash_output, stopping, trial_launch
from dsgd_bench.study.standard import failed_forms, trial_order
from dsgd_bench.tools.standard.choice.pilot import Pilot
from tests.support.studies.tiny_trial import STUDY, TRIAL, QuietDisplay

pytestmark = pytest.mark.usefixtures("no_figures")


@pytest.fixture
def run_sgp(tmp_path, monkeypatch):
    """Return a function that runs SGP's row, whose stronger form is osgp."""
    hours = {"osgp": 1.0, "sgp": 2.0}
    monkeypatch.setattr(
        Pilot, "_predict_hours", lambda _, x, __: hours[x.algorithm.kind]
    )

    def run(fails, ranks="2"):
        changes = ["algorithm.kind=sgp", f"study.ranks={ranks}", "compute.device=cpu"]
        study, started = db.read_study("standard", changes), Counter()

        def execute(job, folder):
            trial_launch.clear_previous_run(job, folder)
            job.write(folder.job)
            kind = job.trial.algorithm.kind
            started[kind] += 1
            if fails(job.trial, started[kind]):
                return outcomes.failed(folder.first_failure_reason("it hung"))
            folder.ready.touch()
            return outcomes.FINISHED

        runner.run_study(study, Machine(), tmp_path, QuietDisplay(), execute)
        return study, started

    return run


@pytest.mark.parametrize(
    ("kinds", "number", "expected"),
    [
        ((), 1, {"osgp": 9, "sgp": 1}),
        (("sgp",), 1, {"osgp": 9, "sgp": 1}),
        (("osgp",), 1, {"osgp": 1, "sgp": 9}),
        (("osgp",), 5, {"osgp": 5, "sgp": 9}),
        (("osgp",), 9, {"osgp": 9, "sgp": 9}),
        (("osgp", "sgp"), 1, {"osgp": 1, "sgp": 1}),
        (("osgp", "sgp"), 3, {"osgp": 3, "sgp": 3}),
    ],
)
def test_a_form_fails_once_and_the_other_runs_all_nine_trials(
    run_sgp, kinds, number, expected
):
    _, started = run_sgp(lambda x, count: x.algorithm.kind in kinds and count >= number)
    assert started == expected


def test_a_failure_says_nothing_about_another_size(run_sgp):
    _, started = run_sgp(lambda trial, _: trial.ranks == 2, ranks="2,4")
    assert started == {"osgp": 1 + 9, "sgp": 1 + 1}


def test_a_later_launch_repeats_a_failed_form(run_sgp, tmp_path):
    run_sgp(lambda *_: True)
    for error in tmp_path.glob("standard/*/ERROR"):
        os.utime(error, (1.0, 1.0))
    assert run_sgp(lambda *_: False)[1] == {"osgp": 9, "sgp": 1}


@pytest.mark.parametrize(
    ("reason", "sgp_finished", "postponed"),
    [("it hung", False, 9), ("it hung", True, 0), ("interrupted: Ctrl-C", False, 0)],
)
def test_the_other_form_of_a_failed_row_is_suspect_until_it_has_finished_a_trial(
    tmp_path, reason, sgp_finished, postponed
):
    study = db.read_study("standard", ["study.ranks=2", "compute.device=cpu"])
    outcome = runner.begin_study(study, tmp_path, Machine(), keeps_failures=True)
    folders = {x.algorithm.kind: outcome.places.of(x) for x in study.trials}
    for kind in ("osgp", "sgp"):
        folders[kind].path.mkdir()
    folders["osgp"].fail(reason)
    if sgp_finished:
        folders["sgp"].ready.touch()
    found = trial_order.find_likely_failures(study.trials, outcome)
    assert [study.trials[x].algorithm.kind for x in found] == ["sgp"] * postponed


@pytest.mark.parametrize(
    ("is_interrupted", "failures"), [(False, [0, 0, 1]), (True, [0] * 3)]
)
def test_a_trial_in_which_three_jobs_vanish_has_failed(
    tmp_path, is_interrupted, failures
):
    folder, found = TrialFolder(tmp_path), []
    for _ in range(3):
        kills = failed_forms.count_kills(folder)
        folder.error.unlink(missing_ok=True)
        folder.job.touch()
        failed_forms.record_kills(folder, kills)
        if is_interrupted:
            folder.fail("interrupted: SIGTERM ended the job")
        failed_forms.fail_if_often_killed(folder)
        found.append(folder.has_failed)
    assert found == failures


@pytest.mark.parametrize("is_ending", [False, True])
def test_ranks_that_die_with_their_batch_job_have_not_failed(
    tmp_path, monkeypatch, is_ending
):
    """Slurm signals the ranks before the job script, whose trap creates the file."""
    monkeypatch.setenv(stopping.STOP_VARIABLE, str(tmp_path / "STOP"))
    monkeypatch.setattr(trial_launch, "SIGNAL_DELAY_SECONDS", 0.0)
    script = f"touch {tmp_path / 'STOP'}; " * is_ending + "exit 143"
    machine = Machine(launcher=("sh", "-c", script, "{ranks}"))
    outcome = runner.run_study(STUDY, machine, tmp_path, QuietDisplay())
    assert outcome.stopped == [TRIAL] * is_ending
    assert outcome.places.of(TRIAL).has_failed != is_ending


@pytest.mark.parametrize(
    ("output", "line"),
    [
        (
            "srun: error: node1: task 0: Killed\nFatal Python error: Aborted\n",
            "Fatal Python error: Aborted",
        ),
        (
            "[n1:7:0:7] Caught signal 11 (Segmentation fault: address not mapped)",
            "Caught signal 11 (Segmentation fault)",
        ),
        ("srun: error: node2: task 3: Out Of Memory\n", "Out Of Memory"),
        ("all is well\n", ""),
    ],
)
def test_the_cause_of_a_crash_precedes_its_effects(output, line):
    assert crash_output.find_crash(output) == line

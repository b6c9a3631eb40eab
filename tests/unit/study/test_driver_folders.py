"""The driver's treatment of failures and stored runs, with trials that only pretend."""

import os
import shutil

import pytest
from msgspec import structs

from dsgd_bench.config import read_study
from dsgd_bench.config.identity import trial_id
from dsgd_bench.io.omission_reason import IDLE_LINKS
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study import driver
from dsgd_bench.study.outcomes import StudyOutcome
from dsgd_bench.study.run_reader import read_run
from dsgd_bench.sweep.stages import Batch, FailedRunError, Omitted, Purpose, Run
from dsgd_bench.trace.trials import SUPERSEDED

STUDY = read_study("smoke", {"algorithm.kind": ["allreduce", "sgp"], "study.ranks": 2})
ALL_REDUCE, RIVAL = {trial.algorithm.kind: trial for trial in STUDY.trials}.values()


class Cluster:
    """A results folder, whose next runs end with the `failures`."""

    def __init__(self, results):
        self.results, self.failures = results, []
        self.trained, self.reviewed = 0, []

    def execute(self, study, results, is_silent):
        outcome = StudyOutcome(results / study.name, 0.0, Machine())
        self.reviewed.append(study.name)
        for trial in study.trials:
            folder = TrialFolder(outcome.folder / trial_id(trial))
            if folder.ready.exists():
                outcome.skipped.append(trial)
                continue
            self.trained += 1
            folder.path.mkdir(parents=True, exist_ok=True)
            folder.job.touch()
            folder.error.unlink(missing_ok=True)
            if self.failures:
                folder.fail(self.failures.pop(0))
                outcome.failed.append((trial, folder.reason))
                continue
            folder.trace.write_text(f"run {self.trained}")
            if trial.measure.save_models:
                folder.model("final", ".npz").touch()
            folder.ready.touch()
        return outcome

    def start(self, **options):
        place = driver.Place(self.results, Machine(), self.execute, **options)
        return driver.Driver(STUDY, place)

    def answer(self, trial, omitted=()):
        """Race one trial, and return its folder in the answer."""
        command = self.start()
        command.obtain(Batch(Purpose.RACE, [trial]))
        command.obtain(Batch(Purpose.ANSWER, [trial], omitted, is_last=True))
        return TrialFolder(self.results / STUDY.name / trial_id(trial))


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(driver, "RETRY_SECONDS", 0.0)
    monkeypatch.setattr(driver, "read_run", lambda *_: Run(seconds=1.0))
    return Cluster(tmp_path)


@pytest.mark.parametrize(("count", "has_crashed"), [(1, False), (3, True)])
def test_a_rival_must_fail_twice_to_count_as_crashing(cluster, count, has_crashed):
    cluster.failures = ["it broke"] * count
    (run,) = cluster.start().obtain(Batch(Purpose.RACE, [RIVAL]))
    assert (bool(run.failure), cluster.trained) == (has_crashed, 2)


@pytest.mark.parametrize(
    ("trial", "reason"), [(ALL_REDUCE, "it broke"), (RIVAL, "Stale file handle")]
)
def test_an_mpi_job_never_gives_up_a_run_that_the_plan_needs(cluster, trial, reason):
    cluster.failures, batch = [reason] * 2, Batch(Purpose.RACE, [trial])
    for _ in range(2):
        with pytest.raises(FailedRunError, match=reason):
            cluster.start(is_in_job=True).obtain(batch)
    assert cluster.start(is_in_job=True).obtain(batch) == [Run(seconds=1.0)]


def test_saved_models_outlast_a_command_without_them(cluster):
    measure = structs.replace(RIVAL.measure, save_models=True)
    cluster.answer(structs.replace(RIVAL, measure=measure))
    assert list(cluster.answer(RIVAL).models()) == ["final"]


def test_a_copied_results_folder_keeps_its_answer(cluster):
    os.utime(cluster.answer(RIVAL).trace, (0, 0))
    assert not (cluster.answer(RIVAL).path.parent / SUPERSEDED).exists()


def test_an_answer_of_raced_runs_has_its_folder_reviewed_and_keeps_omissions(cluster):
    execute = cluster.execute
    omitted = TrialFolder(cluster.results / STUDY.name / trial_id(ALL_REDUCE))

    def find_stale_trials(*arguments):
        shutil.rmtree(omitted.path, ignore_errors=True)
        return execute(*arguments)

    cluster.execute = find_stale_trials
    cluster.answer(RIVAL, [Omitted(ALL_REDUCE, IDLE_LINKS)])
    assert (cluster.reviewed, cluster.trained) == ([Purpose.RACE, STUDY.name], 1)
    assert omitted.omission == IDLE_LINKS


def test_an_omitted_trial_has_no_metrics(tmp_path):
    TrialFolder(tmp_path).omit(IDLE_LINKS)
    assert read_run(RIVAL, TrialFolder(tmp_path), Purpose.ANSWER).metrics is None

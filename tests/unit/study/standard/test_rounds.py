"""The trials that a benchmark runs and shows: confirmations, rechecks and progress."""

import os
import re
from collections import Counter
from contextlib import closing
from pathlib import Path

import pytest
from msgspec import structs

import dsgd_bench as db
from dsgd_bench.config import read_machine
from dsgd_bench.config.identity import trial_id
from dsgd_bench.study import countdown, lock, outcomes, runner
from dsgd_bench.study.progress import LogProgress
from dsgd_bench.study.ranks import stopping, trial_launch
from dsgd_bench.study.standard import rounds
from dsgd_bench.study.submission import status
from dsgd_bench.tools.standard.choice import confirmation
from dsgd_bench.tools.standard.choice.pilot import Pilot
from dsgd_bench.trace.trials import TrialLocator
from tests.support.processes.fake_slurm import MACHINE, install_fake_slurm
from tests.support.studies.standard_runs import as_options

pytestmark = pytest.mark.usefixtures("no_figures")

CHANGES = "algorithm.kind=sgp", "study.ranks=2", "slowdown.kind=none"

WHOLE = {"osgp 1": 3, "sgp 1": 1, "osgp 4": 1, "osgp 8": 1}
"""The number of trials that a whole run starts for each kind and accumulation."""


def name(trial):
    return f"{trial.algorithm.kind} {trial.compute.accumulation}"


class Benchmark:
    """SGP's row without ranks; osgp wins, and is confirmed in two rounds."""

    def __init__(self, slurm):
        self.slurm = slurm
        self.study = db.read_study("standard", [*CHANGES, "compute.device=cpu"])
        self.places = TrialLocator(Path("results/standard"))
        pilot = next(
            x for x in self.study.trials if (name(x), x.repeat) == ("osgp 1", 0)
        )
        self.confirmations = [
            structs.replace(
                pilot, compute=structs.replace(pilot.compute, accumulation=k)
            )
            for k in (4, 8)
        ]

    def plan_confirmations(self, _, places):
        return [x for x in self.confirmations if places.of(x).outcome == "missing"][:1]

    def run(self, *, fails="", omits="", cause="memory", stops_after=0):
        """Run the study a minute after the last run, and count the started trials."""
        for path in Path("results").glob("*/*/*"):
            os.utime(path, (path.stat().st_mtime - 60,) * 2)
        started = Counter()

        def execute(job, folder):
            trial_launch.clear_previous_run(job, folder)
            job.write(folder.job)
            started[name(job.trial)] += 1
            if started.total() == stops_after:
                Path("STOP").touch()
            if name(job.trial) == fails:
                return outcomes.failed(folder.first_failure_reason("it hung"))
            if re.fullmatch(omits, name(job.trial)):
                folder.omit(f"{cause}: needs more")
                return outcomes.omitted(folder.omission)
            folder.ready.touch()
            return outcomes.FINISHED

        machine = read_machine(Path("machine.toml"))
        with closing(LogProgress()) as display:
            self.outcome = runner.run_study(
                self.study, machine, Path("results"), display, execute
            )
        Path("STOP").unlink(missing_ok=True)
        return started

    def submit(self, *words):
        """Submit the study, and return the trial ids of all jobs so far."""
        options = as_options([*CHANGES, "compute.device=cpu"])
        assert self.slurm.submit(*options, *words, study="standard") == 0
        self.slurm.results = self.places.study_folder
        return [record.trials for record in self.slurm.records().values()]


@pytest.fixture
def bench(tmp_path, monkeypatch):
    bench = Benchmark(install_fake_slurm(tmp_path, monkeypatch))
    hours = {"osgp": 1.0, "sgp": 2.0}
    monkeypatch.setattr(
        Pilot, "_predict_hours", lambda _, x, __: hours[x.algorithm.kind]
    )
    monkeypatch.setattr(confirmation, "plan_confirmations", bench.plan_confirmations)
    monkeypatch.setenv(stopping.STOP_VARIABLE, "STOP")
    return bench


def test_confirmations_run_once_and_stay_part_of_the_study(bench):
    assert (bench.run(), bench.run()) == (WHOLE, {})
    assert sorted(bench.outcome.confirmations, key=name) == bench.confirmations


@pytest.mark.parametrize(("count", "stopped"), [(1, 3), (3, 1), (4, 1), (5, 1)])
def test_a_stopped_job_leaves_exactly_the_rest(bench, count, stopped):
    first = bench.run(stops_after=count)
    assert (first.total(), len(bench.outcome.stopped)) == (count, stopped)
    assert first + bench.run() == WHOLE


def test_a_failed_confirmation_is_tried_once_in_each_run(bench):
    assert bench.run(fails="osgp 4") == WHOLE
    assert bench.run() == {"osgp 4": 1}


def test_the_process_that_ends_the_last_trial_confirms(bench):
    last = next(x for x in bench.study.trials if (name(x), x.repeat) == ("osgp 1", 2))
    with lock.lock_folder(bench.places.of(last).path):
        assert bench.run() == {"osgp 1": 2, "sgp 1": 1}
    assert bench.run() == {"osgp 1": 1, "osgp 4": 1, "osgp 8": 1}


def test_missing_confirmations_are_shown_and_submitted_once(bench, monkeypatch):
    monkeypatch.setattr(status, "read_fabric", lambda _: "mpi")
    bench.run(stops_after=5)
    summary = status.read_status(bench.places.study_folder, bench.study)
    assert summary.counts == {"finished": 5, "omitted": 2}
    assert "yet to confirm the advice: 1" in summary.notes[0]
    assert bench.submit() == bench.submit() == [(trial_id(bench.confirmations[1]),)]


def test_an_active_job_keeps_the_confirmations_that_it_does_not_list(bench):
    jobs = bench.submit()
    bench.run(stops_after=5)
    assert bench.submit() == jobs


@pytest.mark.parametrize("cause", ["memory", "traffic", "placement"])
@pytest.mark.parametrize(
    ("omits", "checks"),
    [("osgp 1", {"osgp 1": 1}), (".* 1", {"osgp 1": 1, "sgp 1": 1})],
)
def test_an_omitted_form_runs_once_it_fits(bench, cause, omits, checks):
    bench.run(omits=omits, cause=cause)
    assert bench.run(omits=omits, cause=cause) == checks
    assert bench.run(stops_after=1) + bench.run() == checks | {"osgp 1": 3}
    assert not bench.run()


@pytest.mark.parametrize(
    ("words", "keys"), [(["--failed"], ""), ([], 'options = ["--mem=64G"]')]
)
def test_submit_repeats_an_omitted_form_after_a_repair(bench, words, keys):
    bench.run(omits="osgp 1")
    assert bench.submit() == []
    Path("machine.toml").write_text(MACHINE + keys)
    assert [*map(len, bench.submit(*words))] == [3]


def test_the_progress_counts_only_the_trials_that_run(bench, capsys):
    """Four trials of 11 s and two confirmations of 16.5 s take 77 s."""
    bench.run()
    text = " ".join(capsys.readouterr().err.split())
    assert text.startswith(
        "Benchmark of ResNet-50 on 2 ranks: 4 trials, then a few to confirm the "
        "advice; about 77 s. [1/4]"
    )
    assert re.findall(r"\[(\S+)\]", text) == ["1/4", "2/4", "3/4", "4/4", "5/5", "6/6"]
    assert "omitted" not in text
    bench.run()
    assert not capsys.readouterr().err


def test_the_time_left_follows_the_pace(bench, monkeypatch):
    monkeypatch.setattr(countdown.time, "monotonic", lambda: 0.0)
    left = countdown.Countdown()
    left.expect(bench.study.trials)
    monkeypatch.setattr(countdown.time, "monotonic", lambda: 5.0)
    left.complete(bench.study.trials[0], has_finished=True)
    assert left.seconds_left == pytest.approx(5.0 * (3 + rounds.CONFIRMATION_LENGTH))


@pytest.mark.slow
def test_parallel_simulations_return_the_same_confirmations(tmp_path):
    changes = "algorithm.kind=allreduce,osgp", "slowdown.kind=none", "study.repeats=1"
    study = db.read_study("standard", [*changes, "study.nodes=2,3"])
    serial, parallel, again = (
        db.simulate(
            study, profile="ethernet-10", results=tmp_path / str(n), jobs=n
        ).traces
        for n in (1, 2, 2)
    )
    assert set(serial) == set(parallel) == set(again)
    assert any(trace.trial.compute.accumulation > 1 for trace in serial.values())

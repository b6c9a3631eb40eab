"""A race in the simulator: its resumption, its failures, and its tuning."""

import shlex
import shutil
from pathlib import Path

import pytest

import dsgd_bench as db
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import StoppedError
from dsgd_bench.report import read_report
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study import driver, simulation
from dsgd_bench.study.driver import Driver, begin_sweep
from dsgd_bench.study.reuse.rule import Venue
from dsgd_bench.sweep.stages import FailedRunError
from dsgd_bench.trace import command_record, pending, trials

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_figures")]

CHANGES = (
    *("problem.hidden=[8]", "problem.batch=16", "study.ranks=2"),
    *("study.reference_ranks=2", "tune.target_steps=10", "measure.snapshots=8"),
    *("algorithm.kind=allreduce,sgp", "slowdown.kind=none"),
)


def simulate(results):
    """Return the result and the rows of the answer."""
    db.simulate(db.read_study("sweep", CHANGES), results=results, progress=False)
    return read_answer(results)


def read_answer(results):
    (study,) = read_report(results / "sweep").studies
    (verdict,) = study.verdicts
    rows = sorted((run.trial.id, run.target.seconds) for run in study.selected.rows)
    return verdict.result.speedup, verdict.result.interval, rows


def watch_trainings(monkeypatch, is_failing=lambda _: False):
    """Return a list that receives the id of each trial that trains to its end."""
    run_ranks, trained = simulation._run_ranks, []

    def run(job, *arguments):
        if is_failing(job.trial):
            raise RuntimeError("the data server is down")
        run_ranks(job, *arguments)
        trained.append(trial_id(job.trial))

    monkeypatch.setattr(simulation, "_run_ranks", run)
    return trained


@pytest.fixture(scope="module")
def undisturbed(tmp_path_factory):
    """Return the folder, the trainings and the answer of a sweep."""
    results = tmp_path_factory.mktemp("results")
    with pytest.MonkeyPatch.context() as patch:
        trained = watch_trainings(patch)
        return results, trained, simulate(results)


def list_missing(results):
    (study,) = read_report(results / "sweep").studies
    return [x.text for x in study.selected.warnings if "incomplete" in x.text]


def simulate_wider(results):
    study = db.read_study("sweep", ("problem.hidden=[9]", *CHANGES[1:]))
    db.simulate(study, results=results, progress=False)


def test_an_answer_is_incomplete_while_a_later_command_has_none(
    undisturbed, tmp_path, monkeypatch
):
    results = shutil.copytree(undisturbed[0], tmp_path / "results")
    with monkeypatch.context() as patch:
        watch_trainings(patch, lambda _: True)
        with pytest.raises(FailedRunError):
            simulate_wider(results)
    (warning,) = list_missing(results)
    assert "all trials on 2 ranks are missing" in warning
    trained = watch_trainings(monkeypatch)
    assert simulate(results) == undisturbed[2]
    assert not trained
    assert not list_missing(results)


@pytest.mark.parametrize("is_finished", [False, True])
def test_a_command_that_ends_late_does_not_displace_a_later_one(
    is_finished, undisturbed, tmp_path, monkeypatch
):
    results = shutil.copytree(undisturbed[0], tmp_path / "results")
    later = db.read_study("sweep", (*CHANGES, "problem.batch=8"))
    sweep = Driver.sweep

    def start_later_command(self, experiment):
        begin_sweep(later, results, Venue(Machine()))
        if is_finished:
            key = driver._identify_command(later)
            pending.record(later, results, reservation=key)
        return sweep(self, experiment)

    monkeypatch.setattr(Driver, "sweep", start_later_command)
    simulate(results)
    latest = command_record.read(results / "sweep")[-1].list_trials()[0]
    assert latest.problem.batch == (8 if is_finished else 16)
    assert bool(pending.read_awaited_sizes(results / "sweep")) != is_finished
    assert list_missing(results)


def test_a_repeated_command_trains_nothing(undisturbed, monkeypatch):
    results, first, answer = undisturbed
    assert len(first) == len(set(first))
    assert answer[1] is not None
    trained = watch_trainings(monkeypatch)
    assert simulate(results) == answer
    assert not trained


def test_a_plan_that_stops_after_every_batch_has_the_same_trials_and_answer(
    undisturbed, tmp_path, monkeypatch
):
    _, expected, answer = undisturbed
    obtain, trained = Driver.obtain, watch_trainings(monkeypatch)

    def obtain_and_stop(driver, batch):
        count = len(trained)
        runs = obtain(driver, batch)
        if len(trained) > count:
            raise StoppedError("stopped")
        return runs

    monkeypatch.setattr(Driver, "obtain", obtain_and_stop)
    stops = 0
    while len(trained) < len(expected):
        with pytest.raises(StoppedError):
            simulate(tmp_path)
        stops += 1
    assert simulate(tmp_path) == answer
    assert trained == expected
    assert stops > 10


def copy_without(results, folder, is_removed):
    """Copy a finished sweep as it was before its answer and some of its runs."""
    for name in trials.PILOT_RUNS, trials.PROBES, trials.SEARCHES:
        copy = shutil.copytree(results / "sweep" / name, folder / "sweep" / name)
        for trial in filter(is_removed, trials.read_trials(copy)):
            shutil.rmtree(copy / trial_id(trial))


@pytest.mark.parametrize(
    "is_failing",
    [
        lambda trial: trial.origins.get("run") == "pilot",
        lambda trial: trial.algorithm.kind == "allreduce" and not trial.origins,
        lambda trial: trial.algorithm.kind == "sgp" and trial.seed == 2,
    ],
    ids=["pilot", "probe", "race"],
)
def test_a_passing_failure_stops_the_command_and_leaves_no_mark_on_the_answer(
    is_failing, undisturbed, tmp_path, monkeypatch
):
    results, _, answer = undisturbed
    copy_without(results, tmp_path, is_failing)
    with monkeypatch.context() as patch:
        watch_trainings(patch, is_failing)
        with pytest.raises(FailedRunError, match="the data server is down"):
            simulate(tmp_path)
    assert simulate(tmp_path) == answer


def test_a_crashing_rival_is_left_out_until_it_runs(undisturbed, tmp_path, monkeypatch):
    def is_rival(trial):
        return trial.algorithm.kind == "sgp"

    results, _, answer = undisturbed
    copy_without(results, tmp_path, is_rival)
    with monkeypatch.context() as patch:
        watch_trainings(patch, is_rival)
        assert simulate(tmp_path)[0] is None
    assert "the data server is down" in read_report(tmp_path).brief(columns=500)
    assert simulate(tmp_path) == answer
    assert "the data server" not in read_report(tmp_path).brief(columns=500)


@pytest.mark.parametrize("line", ["tune sweep", "simulate sweep --tune"])
def test_tuning_starts_from_the_pilot(line, command):
    changes = [f"--set={change}" for change in (*CHANGES, "tune.trials=4")]
    status, errors = command(*shlex.split(line), *changes, "-j1")
    assert status == 0, errors
    (path,) = Path().rglob("*tuned*.toml")
    tuned = db.read_study(path).trials
    assert {trial.algorithm.kind for trial in tuned} == {"allreduce", "sgp"}
    (target,) = {trial.measure.target_loss for trial in tuned}
    assert f"The target is a loss of {target}" in errors
    assert all(trial.tuning and not trial.cell.role for trial in tuned)

"""Under ``--contenders``, one job lists all trials of its size."""

from pathlib import Path

import pytest
from msgspec import structs

from dsgd_bench.cli import dispatch
from dsgd_bench.io.omission_reason import OmissionReason
from dsgd_bench.spec.contenders import Prediction
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study import contender_rounds, node_choice
from dsgd_bench.study.submission import job_snapshot
from dsgd_bench.trace.trials import PROBES, SEARCHES, TrialLocator
from tests.support.processes.fake_slurm import MACHINE, install_fake_slurm

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_figures")]


@pytest.fixture
def slurm(tmp_path, monkeypatch):
    fake = install_fake_slurm(tmp_path, monkeypatch)
    fake.results = Path("results/sweep")
    Path("machine.toml").write_text(f"{MACHINE}array = 3\n")
    return fake


def submit(slurm, *options, algorithms="sgp,adpsgd"):
    """Return the new jobs, after all earlier ones have left the queue."""
    (slurm.folder / "queue").write_text("")
    before = slurm.records()
    axes = f"--algorithms={algorithms}", "--slowdowns=none"
    words = "submit", "sweep", "--machine=machine.toml", "--contenders", *axes
    assert dispatch.main([*words, *options]) == 0
    return {path: x for path, x in slurm.records().items() if path not in before}


def decide(slurm, trials, losing_kind):
    """Store predictions by which one algorithm loses; the other trials finish."""
    for trial in trials:
        folder, loses = TrialLocator(slurm.results).of(trial), False
        if trial.contends:
            loses = trial.algorithm.kind == losing_kind
            made = trial.with_form(*trial.form)
            prediction = Prediction(1.0, 2.0 if loses else 1.0)
            choice = structs.replace(made.choice, prediction=prediction)
            trial = structs.replace(made, choice=choice)  # noqa: PLW2901
        reason = OmissionReason.create("pilot", "it loses") if loses else None
        node_choice.store(Job("sweep", trial, Machine()), folder, reason)
        if not loses:
            folder.ready.touch()


def test_each_size_gets_one_job_without_an_array(slurm):
    jobs = submit(slurm, "--nodes=1,2", "--confirm")
    assert [(x.ranks, x.jobs) for x in jobs.values()] == [(2, 1), (4, 1)]
    confirms = ["run --confirm" in (path / "job.sh").read_text() for path in jobs]
    assert confirms == [False, True]


def test_a_later_job_repeats_the_choices(slurm, monkeypatch):
    monkeypatch.setattr(contender_rounds, "_measure_time", lambda *_: 1.0)
    ((folder, first),) = submit(slurm, "--nodes=1").items()
    trials = job_snapshot.read_trials(folder)
    decide(slurm, trials, losing_kind="adpsgd")
    assert not submit(slurm, "--nodes=1")

    stopped = next(x for x in trials if x.contends and x.algorithm.kind != "adpsgd")
    ready = TrialLocator(slurm.results).of(stopped).ready
    ready.unlink()
    (second,) = submit(slurm, "--nodes=1").values()
    assert second.trials == first.trials

    ready.touch()
    assert submit(slurm, "--nodes=1", algorithms="adpsgd")  # it has lost its rival
    monkeypatch.setattr(contender_rounds, "_measure_time", lambda *_: 3.0)
    assert submit(slurm, "--nodes=1")  # the winner is slower than its prediction


@pytest.mark.parametrize("name", [PROBES, SEARCHES])
def test_probes_and_searches_find_the_copies_of_the_inputs(name):
    study = Path("results/sweep")
    assert job_snapshot.input_store(study / name) == job_snapshot.input_store(study)

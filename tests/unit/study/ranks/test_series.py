"""The trials that share their ranks, and the order in which they run."""

import os
from itertools import groupby
from pathlib import Path

import pytest
from msgspec import structs

from dsgd_bench.config import read_study
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import ProblemSpec
from dsgd_bench.study.ranks.series import Assignment, identify_series, order_in_series
from dsgd_bench.study.runner import build_jobs
from dsgd_bench.sweep.probes import build_probe

SWEEP = {
    "study": {"ranks": [1, 2, 3], "repeats": 2, "budget": {"steps": 1}},
    "problem": {"kind": "quadratic"},
    "algorithm": [{"kind": ["allreduce", "dasgd", "sgp"]}],
}


@pytest.fixture
def jobs():
    return build_jobs(read_study(SWEEP), Machine())


def change_trial(job, **changes):
    return structs.replace(job, trial=structs.replace(job.trial, **changes))


def test_each_size_and_repeat_is_one_series_in_the_shuffled_order(jobs):
    def identify(job):
        return identify_series(job.trial, job.machine)

    blocks = [list(block) for _, block in groupby(order_in_series(jobs), identify)]
    assert [len(block) for block in blocks] == [3] * 6
    for block in blocks:
        assert len({(job.trial.ranks, job.trial.repeat) for job in block}) == 1
        assert block == sorted(block, key=jobs.index)
    assert blocks == sorted(blocks, key=lambda block: jobs.index(block[0]))


@pytest.mark.parametrize(
    "changes",
    [
        {"env": {"UCX_TLS": "tcp"}},
        {"sources": {"digest": "a plug-in"}},
        {"problem": ProblemSpec("torch")},
        {"benchmark": "a definition"},
    ],
    ids=lambda changes: next(iter(changes)),
)
def test_trials_that_need_their_own_ranks_keep_their_order(jobs, changes):
    jobs = [change_trial(job, **changes) for job in jobs]
    assert identify_series(jobs[0].trial, Machine()) is None
    assert order_in_series(jobs) == jobs


def test_a_plug_in_runs_among_its_rivals(jobs):
    def with_plug_in(job):
        is_plug_in = job.trial.algorithm.kind == "sgp"
        return change_trial(job, sources={"digest": "code"}) if is_plug_in else job

    expected = [with_plug_in(job) for job in order_in_series(jobs)]
    assert order_in_series([with_plug_in(job) for job in jobs]) == expected


def test_a_cluster_launches_every_trial(jobs, monkeypatch):
    trial = jobs[0].trial
    assert identify_series(trial, Machine(launcher=("srun", "-n", "{ranks}"))) is None
    monkeypatch.setenv("SLURM_JOB_ID", "7")
    assert identify_series(trial, Machine()) is None


@pytest.mark.parametrize(
    ("option", "is_shared"), [("--mpi=pmi2", True), ("--input=none", False)]
)
def test_the_runs_of_a_plan_share_a_step(option, is_shared, jobs, monkeypatch):
    monkeypatch.setenv("SLURM_JOB_ID", "7")
    machine = Machine(launcher=("srun", option, "-n", "{ranks}"))
    assert bool(identify_series(jobs[0].trial, machine, is_planned=True)) == is_shared


def test_the_trainings_of_a_sweep_join_its_probes_in_a_job(monkeypatch):
    changes = "study.ranks=2", "study.repeats=2"
    machine = Machine(launcher=("srun", "--mpi=pmi2", "-n", "{ranks}"))
    trials = read_study("sweep", changes).trials
    probes = identify_series(build_probe(trials[0]), machine, is_planned=True)
    assert {identify_series(trial, machine) for trial in trials} == {None}
    monkeypatch.setenv("SLURM_JOB_ID", "7")
    assert {identify_series(trial, machine) for trial in trials} == {probes}


def test_any_path_fits_in_one_line():
    assignment = Assignment(Path(os.fsdecode(b" a\n\xff/job.json")), ".probe-1")
    (line,) = assignment.to_line().encode("ascii").splitlines()
    assert Assignment.from_line(line.decode()) == assignment

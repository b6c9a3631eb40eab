"""Submission of a study with ``--parameters``: its device, cost and memory."""

import re

import pytest

from dsgd_bench.arrays import cuda_environment
from dsgd_bench.batch.slurm import partitions
from dsgd_bench.cli.dispatch import main
from dsgd_bench.config import read_study
from dsgd_bench.spec.machine import LinksSpec, Machine
from dsgd_bench.study import requested_gpus
from dsgd_bench.study.estimates import transfer_time
from dsgd_bench.study.site import Site
from tests.support.processes.slurm_jobs import (
    replace_in_file,
    run_submit,
    submitted_folders,
)

pytestmark = pytest.mark.usefixtures("submit_folder", "slurm_control")

SIZE, GPUS = "compute.parameters=25_000_000", "gpus_per_node = 3"


@pytest.mark.parametrize(
    ("request_line", "changes", "has_cupy", "device"),
    [
        (GPUS, [SIZE], True, "cuda"),
        ("options = ['--gres=gpu:3']", [SIZE], True, "cuda"),
        (GPUS, [SIZE, "compute.device=cpu"], True, "cpu"),
        (GPUS, [SIZE], False, "cpu"),
        (GPUS, [], True, "cpu"),
        ("", [SIZE], True, "cpu"),
    ],
)
def test_requested_gpus_are_used(
    request_line, changes, has_cupy, device, submit_folder, monkeypatch
):
    monkeypatch.setattr(cuda_environment, "has_cupy", lambda: has_cupy)
    replace_in_file(
        submit_folder / "machine.toml", ("[slurm]", f"[slurm]\n{request_line}")
    )
    run_submit("--nodes=2", *(f"--set={change}" for change in changes))
    (snapshot,) = submit_folder.glob("results/*/jobs/*/trials.jsonl")
    assert ('"cuda"' in snapshot.read_text()) == (device == "cuda")


@pytest.mark.parametrize(("job", "device"), [("7", "cuda"), ("", "cpu")])
def test_visible_gpus_are_used_only_in_a_job(job, device, monkeypatch):
    monkeypatch.setattr(cuda_environment, "has_cupy", lambda: True)
    monkeypatch.setattr(requested_gpus, "_sees_gpus", lambda: True)
    monkeypatch.setenv("SLURM_JOB_ID", job)
    monkeypatch.setenv("SLURM_JOB_GPUS", "0")
    study = read_study("study.toml", [SIZE])
    study = requested_gpus.choose_device(study, Site(Machine()))
    assert {trial.compute.device for trial in study.trials} == {device}


@pytest.mark.parametrize(
    ("kind", "ranks", "per_node", "models"),
    [
        ("allreduce", 4, 4, 0),
        ("allreduce", 4, 2, 1),
        ("allreduce", 4, 1, 1.5),
        ("allreduce", 128, 32, 1.5),
        ("sgp", 4, 1, 1),
        ("sgp", 4, 2, 1.5),  # one rank of a node crosses at distance 1, and both at 2
    ],
)
def test_the_ranks_of_a_node_share_its_link(kind, ranks, per_node, models):
    changes = f"algorithm.kind={kind}", f"study.ranks={ranks}"
    trial = read_study("study.toml", changes).trials[0]
    machine = Machine(launcher=("srun",), ranks_per_node=per_node, links=LinksSpec(8e8))
    seconds = transfer_time.estimate_added_seconds(trial, 10**8, machine)
    assert seconds == pytest.approx(models)  # a model takes one second


def test_plan_and_submit_charge_the_machines_links(submit_folder, capsys):
    with (submit_folder / "machine.toml").open("a") as file:
        file.write("[links]\nbandwidth = 8e8\n")
    changes = SIZE, "compute.device=cuda", "problem.dtype=float32", "study.nodes=2"
    options = [f"--set={change}" for change in changes]
    run_submit("--dry-run", *options)
    assert main(["plan", "study.toml", "--machine=machine.toml", *options]) == 0
    output = capsys.readouterr().out
    # 3 repeats of 100 x (0.36 s + 1 s) + 2 s, on 6 ranks of 2 cores
    assert "0.69 rank-hours" in output
    assert "1.38 core-hours estimated" in output


@pytest.mark.parametrize(("size", "fits"), [("100M", True), ("1.5B", False)])
def test_ballast_must_fit_the_nodes(size, fits, slurm_control, monkeypatch, capsys):
    monkeypatch.setattr(partitions, "memory_per_node", lambda _: 32 * 2**30)
    run_submit("--parameters", size, "--nodes=2", expected=0 if fits else 2)
    assert bool(submitted_folders(slurm_control)) == fits
    assert ("give fewer --parameters" in capsys.readouterr().err) != fits


@pytest.mark.parametrize(
    ("change", "commands"),
    [
        ("--gradient-time=120ms", ["scancel --clusters=cluster 101 102"]),
        ("--set=study.repeats=4", []),
        ("--nodes=3", []),
    ],
)
def test_only_replaced_jobs_are_named_for_scancel(change, commands, capsys):
    run_submit("--nodes=1,2")
    run_submit("--nodes=1,2", change)
    assert re.findall("scancel.*", capsys.readouterr().out) == commands

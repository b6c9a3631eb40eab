"""A user's table or workload, with one pilot for all jobs."""

import re
import sys

import numpy as np
import pytest

from dsgd_bench.study.ranks import launch
from dsgd_bench.trace.reader import open_trace
from tests.integration.slurm.test_submit import LAUNCHER, machine
from tests.integration.slurm.virtual_cluster import JOB_SECONDS, wait_until
from tests.support.runs.summaries import read_verdicts
from tests.support.studies.standard_runs import as_options

CHANGES = (
    *("problem.file=mine.csv", "algorithm.kind=allreduce,sgp"),
    *("slowdown.kind=none", "large_messages.parameters=0"),
)


def test_all_jobs_share_one_target_after_a_requeue(slurm):
    x = np.random.default_rng(0).normal(size=(300, 3))
    rows = np.column_stack([x, np.sin(x).sum(axis=1)])
    np.savetxt(slurm.folder / "mine.csv", rows, delimiter=",")
    path = machine(slurm, LAUNCHER, time="30", restarts=3)
    options = "--machine", path, "--nodes=1,2", *as_options(CHANGES)
    done = slurm.dsgd_bench("submit", "sweep", *options)
    assert done.returncode == 0, done.stdout + done.stderr
    target = float(re.search(r"loss = ([\d.]+)", done.stderr)[1])
    job = re.findall(r"^job (\d+)", done.stdout, re.MULTILINE)[-1]
    slurm.wait(job, "RUNNING")
    slurm.check_output("scontrol", "requeue", job)
    slurm.wait(job, "PENDING")
    slurm.start_now(job)
    wait_until(lambda: not slurm.jobs(), JOB_SECONDS, slurm.printed)
    traces = map(open_trace, slurm.folder.glob("results/sweep/*/trace.h5"))
    # On two nodes, SGP also runs with one worker per node.
    assert [trace.trial.measure.target_loss for trace in traces] == [target] * 5
    slurm.dsgd_bench("report", "results/sweep")
    verdicts = read_verdicts(slurm.folder / "results/sweep")
    assert [bool(verdict["winner"]) for verdict in verdicts] == [True, True]


WORKLOAD = """
import os, time
import torch
from shapes import WIDTH

def loss(output, target):
    if torch.is_grad_enabled():
        with open("passes", "a") as file:
            file.write("." * len(target))
        time.sleep(0.05 if "SLURM_JOB_ID" in os.environ else 0)
    return (output - target).square().mean()

def make():
    x = torch.randn(256, WIDTH, generator=torch.Generator().manual_seed(0))
    train = torch.utils.data.TensorDataset(x, x.sum(1, keepdim=True))
    return {"model": torch.nn.Linear(WIDTH, 1), "train": train, "loss": loss}

def adam(named, *, lr=0.4):
    return torch.optim.Adam([parameter for _, parameter in named], lr=lr)
"""


@pytest.mark.timeout(1800, method="signal")
def test_a_pilot_that_is_longer_than_the_time_limit_finishes(slurm):
    pytest.importorskip("torch", reason="PyTorch is not installed")
    slurm.write("mine.py", WORKLOAD)
    slurm.write("shapes.py", "WIDTH = 3")
    passes = slurm.folder / "passes"
    words = [
        "sweep",
        "--workload=mine.py:make",
        "--optimizer=mine.py:adam",
        "--batch=4",
    ]
    words += as_options(["study.ranks=2", "study.reference_ranks=2", *CHANGES[1:]])
    words.append("--target-steps=80")
    launcher = launch.find_launcher("mpiexec", sys.executable)
    command = launcher, "-n", 2, sys.executable, "-m", "dsgd_bench", "run", *words
    whole = slurm(*command, "--results=whole", seconds=JOB_SECONDS)
    assert whole.returncode in (0, 4), whole.stdout + whole.stderr
    uninterrupted = passes.stat().st_size
    passes.unlink()

    path = machine(slurm, LAUNCHER, time="2", restarts=20)
    done = slurm.dsgd_bench("submit", *words, "--machine", path)
    assert done.returncode == 0, done.stdout + done.stderr
    slurm.write("shapes.py", "raise ValueError")

    def has_ended():
        jobs = slurm.jobs()
        for job in jobs:
            if slurm.show(job).get("Reason") == "BeginTime":
                slurm.start_now(job)
        return not jobs

    wait_until(has_ended, 1500, slurm.printed)
    assert "the pilot was stopped" in slurm.printed()
    verdicts = read_verdicts(slurm.folder / "results/sweep")
    assert len(verdicts) == 1
    assert len(list(slurm.folder.glob("results/sweep/*/trace.h5"))) == 2
    print(f"samples: {passes.stat().st_size} against {uninterrupted}")
    assert passes.stat().st_size <= 1.2 * uninterrupted

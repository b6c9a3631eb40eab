"""A user's table or workload, with one pilot for all jobs."""

import re
import sys

import numpy as np
import pytest

from dsgd_bench.config import shipped
from dsgd_bench.config.identity import trial_id
from dsgd_bench.study.ranks import launch
from dsgd_bench.trace.command_record import read_confirmations
from dsgd_bench.trace.reader import open_trace
from dsgd_bench.trace.trials import PILOT_RUNS, PROBES, SEARCHES, read_trials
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


SMALL_WORKLOAD = """
from pathlib import Path
import torch
from shapes import WIDTH

def make(count_file: str):
    count, generator = int(Path(count_file).read_text()), torch.Generator()
    x = torch.randn(count, WIDTH + 1, generator=generator.manual_seed(0))
    train = torch.utils.data.TensorDataset(x[:, 1:], x.sum(1, keepdim=True))
    model, loss = torch.nn.Linear(WIDTH, 1), torch.nn.MSELoss()
    return {"model": model, "train": train, "loss": loss, "evaluation_batch": count}
"""


def write_sweep(slurm):
    """Write a workload with its module and input, and a study; return the arguments."""
    pytest.importorskip("torch", reason="PyTorch is not installed")
    slurm.write("mine.py", SMALL_WORKLOAD)
    slurm.write("shapes.py", "WIDTH = 7")
    slurm.write("count.txt", "256")
    slurm.write("own.toml", shipped.studies()["sweep"].read_text())
    # Every rank of every run imports PyTorch, so the pilot starts on one rank.
    changes = "problem.count_file=count.txt", "study.reference_ranks=1"
    options = "--workload=mine.py:make", "--batch=4", "--slowdowns=none"
    return ["own.toml", *options, "--algorithms=sgp", *as_options(changes)]


@pytest.mark.timeout(1800, method="signal")
def test_the_chain_of_a_workload_survives_edits_while_it_waits(slurm):
    words = [*write_sweep(slurm), "--target-steps=48", "--set=study.ranks=9"]
    earlier = slurm.submit("true", "--hold", nodes=1)
    path = machine(slurm, LAUNCHER, time="30")
    text = path.read_text().replace("ranks_per_node = 2", "ranks_per_node = 5")
    path.write_text(f'{text}options = ["--dependency=afterok:{earlier}"]\n')
    done = slurm.dsgd_bench("submit", *words, "--machine", path)
    assert done.returncode == 0, done.stdout + done.stderr
    slurm.write("own.toml", "broken")
    slurm.write("shapes.py", "WIDTH = 5")
    slurm.write("count.txt", "128")
    slurm.check_output("scontrol", "release", earlier)

    wait_until(lambda: not slurm.jobs(), 1700, slurm.printed)
    folder = slurm.folder / "results/own"
    jobs = [job.name for job in sorted(folder.glob("jobs/0*"))]
    expected = ["0001-1-ranks-pilot", "0002-9-ranks-pilot", "0003-9-ranks"]
    assert jobs == expected, slurm.printed()
    runs = read_trials(folder / PILOT_RUNS)
    assert len({x.optimizer.lr for x in runs if x.mpi_ranks == 9}) >= 3
    assert len(read_verdicts(folder)) == 1
    traces = map(open_trace, folder.rglob("trace.h5"))
    # The submitted model has seven weights and a bias in float32.
    assert {(x.model_bytes, x.epoch_samples) for x in traces} == {(32, 256)}


@pytest.mark.timeout(1800, method="signal")
def test_contenders_train_nothing_twice_through_requeues(slurm):
    words = [*write_sweep(slurm), "--optimizer=adam", "--nodes=2"]
    # From 1,000 steps on, a search has one seed instead of three.
    words += "--target-steps=1000", "--set=measure.target.loss=1.5"
    path = machine(slurm, LAUNCHER, time="30", restarts=2)
    options = "--contenders", "--confirm", "--machine", path
    done = slurm.dsgd_bench("submit", *words, *options)
    assert done.returncode == 0, done.stdout + done.stderr
    (slurm.folder / "mine.py").unlink()
    folder = slurm.folder / "results/own"

    def read_finish_times(pattern="**/READY"):
        return {path.parent: path.stat().st_mtime_ns for path in folder.glob(pattern)}

    def read_choices():
        trials = [x for x in read_trials(folder) if x.contends and not x.repeat]
        return {trial_id(x): x.choice.prediction for x in trials}

    finished, choices = [], []
    for place in (folder / SEARCHES, folder):
        wait_until(lambda x=place: any(x.glob("*/READY")), 900, slurm.printed)
        (job,) = slurm.jobs()
        slurm.check_output("scancel", "--batch", "--signal=USR1", job)
        slurm.wait(job, "PENDING")
        finished.append(read_finish_times())
        choices.append(read_choices())
        slurm.start_now(job)
    wait_until(lambda: not slurm.jobs(), 900, slurm.printed)
    assert "restarts: 2" in slurm.output(job)
    assert len(list(folder.glob("jobs/*-4-ranks"))) == 1

    for earlier_times, earlier_choices in zip(finished, choices, strict=True):
        assert earlier_times.items() < read_finish_times().items()
        assert earlier_choices.items() <= read_choices().items()
    probes = read_finish_times(f"{PROBES}/*/READY")
    assert probes.items() <= finished[0].items()
    searches = [
        (x.algorithm.kind, x.ranks, x.step_batch, x.optimizer.lr)
        for x in read_trials(folder / SEARCHES)
    ]
    assert len(searches) == len(set(searches))
    assert len(read_verdicts(folder)) == 1
    (confirmation,) = read_confirmations(folder).records
    for name in (*confirmation.leader, *confirmation.baseline):
        assert (folder / name / "READY").exists()

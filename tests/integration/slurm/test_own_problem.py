"""The plan of a user's table or workload, in jobs that are requeued."""

import re

import numpy as np
import pytest

from dsgd_bench.study.ranks.series import REUSED_LINE
from dsgd_bench.trace.reader import open_trace
from dsgd_bench.trace.trials import SEARCHES
from tests.integration.slurm.test_submit import LAUNCHER, machine
from tests.integration.slurm.virtual_cluster import JOB_SECONDS, wait_until
from tests.support.runs.summaries import read_verdicts
from tests.support.studies.standard_runs import as_options

SMALL = "--algorithms=sgp", "--slowdowns=none", "--target-steps=20"


def test_all_sizes_share_one_target_after_a_requeue(slurm):
    x = np.random.default_rng(0).normal(size=(300, 3))
    rows = np.column_stack([x, np.sin(x).sum(axis=1)])
    np.savetxt(slurm.folder / "mine.csv", rows, delimiter=",")
    path = machine(slurm, LAUNCHER, time="30", restarts=3)
    changes = "problem.file=mine.csv", "study.ranks=1,2", "forms.contenders=false"
    options = "--machine", path, *SMALL, *as_options(changes)
    done = slurm.dsgd_bench("submit", "sweep", *options)
    assert done.returncode == 0, done.stdout + done.stderr
    first, second = re.findall(r"^job (\d+)", done.stdout, re.MULTILINE)
    slurm.wait(first, "RUNNING")
    slurm.check_output("scontrol", "requeue", first)
    slurm.wait(first, "PENDING")
    assert slurm.show(second)["JobState"] == "PENDING"
    slurm.start_now(first)
    wait_until(lambda: not slurm.jobs(), JOB_SECONDS, slurm.printed)
    traces = map(open_trace, slurm.folder.glob("results/sweep/*/trace.h5"))
    trials = [trace.trial for trace in traces]
    assert {trial.ranks for trial in trials} == {1, 2}, slurm.printed()
    assert len({trial.measure.target_loss for trial in trials}) == 1


WORKLOAD = """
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


@pytest.mark.timeout(1800, method="signal")
def test_a_workloads_sweep_trains_nothing_twice_through_a_requeue(slurm):
    pytest.importorskip("torch", reason="PyTorch is not installed")
    slurm.write("mine.py", WORKLOAD)
    slurm.write("shapes.py", "WIDTH = 7")
    slurm.write("count.txt", "256")
    path = machine(slurm, LAUNCHER, time="30", restarts=1)
    words = ["sweep", "--workload=mine.py:make", "--batch=4", "--nodes=1", *SMALL]
    words += as_options(["problem.count_file=count.txt", "optimizer.lr=0.05"])
    words += "--machine", path
    done = slurm.dsgd_bench("submit", *words)
    assert done.returncode == 0, done.stdout + done.stderr
    (job,) = slurm.jobs()
    slurm.write("shapes.py", "WIDTH = 5")
    slurm.write("count.txt", "128")
    folder = slurm.folder / "results/sweep"

    def read_finish_times():
        return {x.parent: x.stat().st_mtime_ns for x in folder.glob("**/READY")}

    wait_until(lambda: any(folder.glob(f"{SEARCHES}/*/READY")), 900, slurm.printed)
    slurm.check_output("scancel", "--batch", "--signal=USR1", job)
    slurm.wait(job, "PENDING")
    before = read_finish_times()
    slurm.start_now(job)
    wait_until(lambda: not slurm.jobs(), 900, slurm.printed)

    assert "restarts: 1" in slurm.output(job)
    assert "could not be removed" not in slurm.output(job)
    after = read_finish_times()
    assert before.items() < after.items()
    runs = re.findall(r"^(?:Pilot|Race), run \d+", slurm.output(job), re.MULTILINE)
    assert len(runs) == len(set(runs)) > 5
    assert len(read_verdicts(folder)) == 1
    traces = [open_trace(path / "trace.h5") for path in after]
    # The submitted model has seven weights and a bias in float32.
    assert {(x.model_bytes, x.epoch_samples) for x in traces} == {(32, 256)}
    logs = [x.read_text() for x in folder.glob(f"{SEARCHES}/*/log.txt")]
    assert sum(REUSED_LINE in log for log in logs) > len(logs) / 2

    slurm.write("shapes.py", "WIDTH = 7")
    slurm.write("count.txt", "256")
    assert "nothing to submit" in slurm.dsgd_bench("submit", *words).stdout

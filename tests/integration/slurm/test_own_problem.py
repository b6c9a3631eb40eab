"""A user's table on several node counts, with one pilot for all jobs."""

import re

import numpy as np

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
    assert [trace.trial.measure.target_loss for trace in traces] == [target] * 4
    slurm.dsgd_bench("report", "results/sweep")
    verdicts = read_verdicts(slurm.folder / "results/sweep")
    assert [bool(verdict["winner"]) for verdict in verdicts] == [True, True]

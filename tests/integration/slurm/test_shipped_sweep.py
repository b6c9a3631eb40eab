"""Both sizes of the shipped sweep as jobs, shortened."""

import re
from importlib.util import find_spec
from pathlib import Path

import pytest

from dsgd_bench.trace.reader import open_trace
from tests.integration.slurm.test_submit import LAUNCHER, machine
from tests.integration.slurm.virtual_cluster import (
    COMPLETED_EXIT_CODES,
    JOB_SECONDS,
    ROOT,
    wait_until,
)
from tests.support import emulated_cuda
from tests.support.studies.standard_runs import as_options

TRAP = Path(__file__).with_name("gpu_trap")


def submit(slurm, *options, **variables):
    path = machine(slurm, LAUNCHER, time="30", restarts=3)
    path.write_text(f"watchdog = {JOB_SECONDS}\n{path.read_text()}")  # for the trap
    done = slurm.dsgd_bench("submit", "sweep", "--machine", path, *options, **variables)
    assert done.returncode == 0, done.stdout + done.stderr
    return re.findall(r"^job (\d+)", done.stdout, re.MULTILINE)


def test_the_jobs_of_all_node_counts_end_in_one_table(slurm):
    changes = "algorithm.kind=allreduce,sgp", "slowdown.kind=none"
    assert len(submit(slurm, "--nodes=1,2", *as_options(changes))) == 2
    wait_until(lambda: not slurm.jobs(), JOB_SECONDS, slurm.printed)
    report = " ".join(slurm.dsgd_bench("report", "results/sweep").stdout.split())
    assert re.search(r"nodes 1 2 all-reduce( [\d.]+\*?){2} SGP( [\d.]+\*?){2}", report)
    assert ", tuned" in report


@pytest.mark.skipif(not find_spec("torch"), reason="emulated GPUs need PyTorch")
def test_the_large_size_resumes_on_emulated_gpus_after_a_requeue(slurm):
    if reason := emulated_cuda.why_unavailable():
        pytest.skip(reason)
    changes = (
        *("problem.data=generated", "problem.samples=10", "problem.batch=2"),
        *("study.budget.epochs=3", "algorithm.kind=adpsgd", "slowdown.kind=none"),
        *("measure.evaluate_every=1", "measure.stop_at_target=false"),
        "problem.recorded=false",  # CUDA graphs are not emulated
    )
    trap = slurm.write("trap", "")
    options = "--size=large", "--nodes=1", *as_options(changes)
    (job,) = submit(slurm, *options, PYTHONPATH=f"{TRAP}:{ROOT}")
    trapped = slurm.folder / "trapped"
    wait_until(lambda: trapped.exists() or not slurm.jobs(), JOB_SECONDS, slurm.printed)
    assert trapped.exists(), slurm.printed()
    slurm.check_output("scontrol", "requeue", job)
    slurm.wait(job, "PENDING")
    trap.unlink()
    slurm.start_now(job)
    assert slurm.wait(job)["ExitCode"] in COMPLETED_EXIT_CODES, slurm.printed()
    (path,) = slurm.folder.glob("results/sweep-large/*/trace.h5")
    trace = open_trace(path)
    assert len(trace.interruptions) == 1
    assert trace.trial.compute.device == "cuda"
    assert trace["moment_samples"][-1] >= 3 * trace.epoch_samples

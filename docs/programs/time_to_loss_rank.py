"""One rank of `time_to_loss`: the choice of DDP's batch, or the runs by the clock."""

import os
import sys
from itertools import pairwise
from pathlib import Path
from statistics import geometric_mean, median

from loss_runs import tuning
from loss_runs.arms import DDP, DDP_16_BITS, Arm, ClockRun, read_advice
from loss_runs.records import append_records, read_records
from loss_runs.script import Script, gather
from loss_runs.workloads import HOSTS, WORKLOADS, Workload
from time_to_loss import ANSWER_NAME, DDP_NAME, RUNS_NAME

from dsgd_bench.pytorch import get_rank, init_process_group

SEEDS = 0, 1, 2
BUCKET_COUNTS, PROBE_STEPS = (1, 3, 8), 16

MAX_LENGTHENING = 2.0
"""Limit of a run's steps over the expected ones, for an arm that fails to train."""


def measure_overhead(workload: Workload, name: str, buckets: int) -> float:
    """Return the seconds that a step of DDP takes beyond its gradients."""
    arm = Arm(name, 1, PROBE_STEPS, workload.first_rate, buckets=buckets)
    script = Script(workload, arm, seed=0)
    script.train_with_ddp()
    step = median(end - start for start, end in pairwise(script.step_starts))
    return float(median(gather(step))) - workload.gradient_seconds


def choose_ddp(workload: Workload, name: str) -> Arm:
    """Return DDP with the buckets and the tuned batch that reach the target first."""
    overhead, buckets = min(
        (measure_overhead(workload, name, count), count) for count in BUCKET_COUNTS
    )
    seconds = {}
    for tuned in tuning.list_tuned(workload):
        accumulation = tuned.batch // (HOSTS * workload.micro_batch)
        arm = Arm(name, accumulation, tuned.steps, tuned.rate, buckets=buckets)
        seconds[arm] = arm.steps * (accumulation * workload.gradient_seconds + overhead)
    return min(seconds, key=lambda arm: seconds[arm])


def choose_steps(workload: Workload, arm: Arm, earlier: list[ClockRun]) -> int:
    """Return the expected steps at first, and then those that earlier seeds needed."""
    if not earlier:
        return arm.steps
    needed = [run.steps * tuning.find_correction(workload, run.loss) for run in earlier]
    return round(min(MAX_LENGTHENING * arm.steps, geometric_mean(needed)))


def time_arms(workload: Workload, folder: Path) -> None:
    """Run all arms in interleaved rounds, except for the runs that are stored."""
    arms = read_records(folder / DDP_NAME, Arm)
    answer = (folder / ANSWER_NAME).read_text("utf-8")
    arms += read_advice(answer, arms[0].rate, HOSTS * workload.micro_batch)
    runs = read_records(folder / RUNS_NAME, ClockRun)
    for seed in SEEDS:
        for arm in arms:
            earlier = [run for run in runs if run.arm == arm.name]
            if any(run.seed == seed for run in earlier):
                continue
            steps = choose_steps(workload, arm, earlier)
            runs.append(Script(workload, arm._replace(steps=steps), seed).run())
            if get_rank() == 0:
                append_records(folder / RUNS_NAME, runs[-1:])
                print(runs[-1], flush=True)


def main(task: str, folder: Path) -> None:
    """Do the task ``ddp`` or ``runs`` in a folder that has its workload's name."""
    os.environ["GLOO_SOCKET_IFNAME"] = "eth0"
    init_process_group("gloo")
    (workload,) = (workload for workload in WORKLOADS if workload.name == folder.name)
    if task == "runs":
        time_arms(workload, folder)
        return
    arms = [choose_ddp(workload, name) for name in (DDP, DDP_16_BITS)]
    if get_rank() == 0:
        append_records(folder / DDP_NAME, arms)


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))

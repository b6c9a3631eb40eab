"""Time to a loss by the clock: the standard benchmark's advice against tuned DDP.

    python docs/programs/time_to_loss.py tune     # in one process; not timed
    python docs/programs/time_to_loss.py clock    # needs root and an idle machine
    python docs/programs/time_to_loss.py table

All but the last need PyTorch, transformers and ``dsgd-bench data fetch foldoc``, and
resume after an interruption. To measure again, delete build/time-to-loss.

Every run completes its schedule, and is evaluated after its clock has stopped. An arm's
first seed takes the steps that the tuning or the answer expects, and later seeds take
those that the earlier ones needed. The slope of DDP's final loss over its steps then
corrects each time to the target.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
from itertools import product
from pathlib import Path
from statistics import median
from typing import NamedTuple

from advised_loops import HOSTS_SCRIPT, run_on_hosts
from loss_runs import tuning
from loss_runs.arms import (
    DDP,
    DDP_16_BITS,
    FASTER,
    TRAIN,
    Arm,
    ClockRun,
    read_note,
    read_number,
)
from loss_runs.records import append_records, read_records
from loss_runs.workloads import HOSTS, WORKLOADS, Workload
from result_files import DATA, ROOT, markdown

from dsgd_bench.host.placement import SHARED_CORES_VARIABLE

RANK_PROGRAM = Path(__file__).with_name("time_to_loss_rank.py")

WORK = ROOT / "build" / "time-to-loss"
DDP_NAME, ANSWER_NAME, RUNS_NAME = "ddp.csv", "answer.txt", "runs.csv"
"""The files that the stages leave in a workload's folder of `WORK`."""

RUNS_FILE = DATA / "reference/time-to-loss.csv"
PREDICTIONS_FILE = DATA / "reference/time-to-loss-predicted.csv"

SETTINGS = "slowdown.kind=none", "study.budget.seconds=3", "benchmark.config_seconds=12"


class Prediction(NamedTuple):
    """The benchmark's time to the target; for DDP, that of its all-reduce."""

    workload: str
    arm: str
    seconds: float


def ask_benchmark(workload: Workload, folder: Path) -> None:
    """Run the benchmark with the figures of the tuned DDP run, and store its answer."""
    ddp = read_records(folder / DDP_NAME, Arm)[0]
    least_samples, critical_batch = tuning.fit_batch_law(workload)
    options = [
        f"--parameters={workload.parameters}",
        f"--gradient-time={workload.gradient_seconds}",
        f"--batch={workload.micro_batch}",
        f"--global-batch={HOSTS * workload.micro_batch * ddp.accumulation}",
        f"--samples={least_samples}",
        f"--critical-batch={critical_batch}",
        *(f"--set={setting}" for setting in SETTINGS),
    ]
    results = folder / "results"
    run_on_hosts("-m", "dsgd_bench", "run", "standard", *options, "--results", results)
    report = sys.executable, "-m", "dsgd_bench", "report", "results/standard"
    printed = subprocess.check_output(report, cwd=folder, encoding="utf-8")
    answer = re.sub(r"(?m)^(FOM |The FOM lines|DSGD_BENCH_RESULT).*\n+", "", printed)
    if not read_note(answer, TRAIN):
        sys.exit(f"the answer has no Train lines: delete {folder}, and run when idle")
    (folder / ANSWER_NAME).write_text(answer, "utf-8")


def measure(workload: Workload) -> None:
    """Run the unfinished stages of a workload on its emulated hosts."""
    from loss_runs.recipe import create_model  # the tables must not need PyTorch

    create_model(workload.name, seed=0)  # the hosts cannot download anything
    folder = WORK / workload.name
    folder.mkdir(parents=True, exist_ok=True)
    try:
        options = "-n", str(HOSTS), "--bandwidth", workload.bandwidth
        subprocess.run([HOSTS_SCRIPT, "up", *options], check=True)
        if not (folder / DDP_NAME).exists():
            run_on_hosts(RANK_PROGRAM, "ddp", folder)
        if not (folder / ANSWER_NAME).exists():
            ask_benchmark(workload, folder)
        run_on_hosts(RANK_PROGRAM, "runs", folder)
    finally:
        subprocess.run([HOSTS_SCRIPT, "down"], check=True)


def read_predictions(folder: Path) -> list[Prediction]:
    """Return the times that the benchmark has predicted in a workload's folder."""
    summary = json.loads((folder / "results/standard/summary.json").read_bytes())
    verdict = summary["studies"][0]["winners"][0]
    by_row = {entry["row"]: entry["hours_to_target"] for entry in verdict["ranking"]}
    hours = {DDP: by_row["allreduce"], TRAIN: by_row[verdict["row"]]}
    faster = read_note((folder / ANSWER_NAME).read_text("utf-8"), FASTER)
    if "16-bit" in faster:
        percent = read_number("16-bit .*?# % less time", faster)
        hours[FASTER] = hours[TRAIN] * (1 - percent / 100)
    return [Prediction(folder.name, arm, round(3600 * hours[arm], 2)) for arm in hours]


def store_results(workloads: list[Workload]) -> None:
    """Replace the data files with the runs and the answers of finished workloads."""
    RUNS_FILE.unlink(missing_ok=True)
    PREDICTIONS_FILE.unlink(missing_ok=True)
    for workload in workloads:
        folder = WORK / workload.name
        append_records(RUNS_FILE, read_records(folder / RUNS_NAME, ClockRun))
        append_records(PREDICTIONS_FILE, read_predictions(folder))
        answer_file = RUNS_FILE.with_name(f"time-to-loss-{workload.name}.txt")
        shutil.copy(folder / ANSWER_NAME, answer_file)


def group_runs(workload: Workload) -> dict[str, list[ClockRun]]:
    """Return the stored runs of each arm, in the order of their seeds."""
    runs: dict[str, list[ClockRun]] = {}
    for run in read_records(RUNS_FILE, ClockRun):
        if run.workload == workload.name:
            runs.setdefault(run.arm, []).append(run)
    return runs


def find_predictions(workload: Workload) -> dict[str, float]:
    """Return the predicted seconds of the arms that have any."""
    stored = read_records(PREDICTIONS_FILE, Prediction)
    return {row.arm: row.seconds for row in stored if row.workload == workload.name}


def correct_times(workload: Workload, runs: list[ClockRun]) -> list[float]:
    """Return the seconds that each run would have taken to end at the target."""
    return [run.seconds * tuning.find_correction(workload, run.loss) for run in runs]


def loss_gains_table() -> str:
    """Return the speedups over DDP with the same seed, beside the predicted ones."""
    rows = []
    for workload in WORKLOADS:
        runs, predicted = group_runs(workload), find_predictions(workload)
        for advice, rival in product((TRAIN, FASTER), (DDP, DDP_16_BITS)):
            if advice not in runs:  # an answer need not advise 16 bits
                continue
            times = (correct_times(workload, runs[arm]) for arm in (rival, advice))
            gains = [before / after for before, after in zip(*times, strict=True)]
            speedup = f"{median(gains):.2f} ({min(gains):.2f} to {max(gains):.2f})"
            comparison = ["", ""]
            if rival in predicted:
                expected = predicted[rival] / predicted[advice]
                comparison = [f"{expected:.2f}", f"{median(gains) / expected:.2f}"]
            rows.append([workload.name, f"`{advice}`", rival, speedup, *comparison])
    return markdown(
        ("workload", "line", "rival", "speedup", "predicted", "ratio"), rows
    )


def loss_runs_table() -> str:
    """Return every run as measured, and each arm's median time to the target."""
    rows = []
    for workload in WORKLOADS:
        predicted = find_predictions(workload)
        for arm, runs in group_runs(workload).items():
            cells = [
                str(HOSTS * workload.micro_batch * runs[0].accumulation),
                ", ".join(str(run.steps) for run in runs),
                ", ".join(f"{run.loss:.3f}" for run in runs),
                ", ".join(f"{run.seconds:.1f}" for run in runs),
                f"{median(correct_times(workload, runs)):.1f}",
                f"{predicted[arm]:.1f}" if arm in predicted else "",
            ]
            rows.append([workload.name, arm, *cells])
    header = "workload", "script", "global batch", "steps", "final loss", "seconds"
    return markdown((*header, "seconds to target", "predicted"), rows)


def loss_tuning_table() -> str:
    """Return DDP's tuned batches, beside the law that the benchmark is given."""
    rows = []
    for workload in WORKLOADS:
        least_samples, critical_batch = tuning.fit_batch_law(workload)
        for tuned in tuning.list_tuned(workload):
            fitted = round(least_samples * (1 / tuned.batch + 1 / critical_batch))
            cells = workload.name, tuned.batch, tuned.rate, tuned.steps, fitted
            rows.append([str(cell) for cell in cells])
    header = "workload", "global batch", "best rate", "steps to target", "fitted steps"
    return markdown(header, rows)


TABLES = loss_gains_table, loss_runs_table, loss_tuning_table


def main() -> None:
    """Run a stage, and print the tables."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("stage", choices=("tune", "clock", "table"))
    stage = parser.parse_args().stage
    os.environ.setdefault("DSGD_BENCH_HOSTS", "loss-")
    os.environ |= {SHARED_CORES_VARIABLE: "1", "OMP_NUM_THREADS": "1"}
    if stage == "tune":
        tuning.tune(WORKLOADS)
    elif stage == "clock":
        for count, workload in enumerate(WORKLOADS, start=1):
            measure(workload)
            store_results(WORKLOADS[:count])
    print(*(table() for table in TABLES), sep="\n\n")


if __name__ == "__main__":
    main()

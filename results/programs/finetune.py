"""Fine-tuning of MiniLM: the sweep's answer, and its printed call against plain DDP.

    python results/programs/finetune.py

needs root, two idle cores, PyTorch and transformers, and downloads the model. It
resumes after an interruption. To measure again, delete build/finetune.

The study ``finetune`` runs on two emulated hosts, each on its own core. The changes
that its report prints for each side are then pasted into `finetune_rank`, which has the
trial's optimizer and schedule. DDP tries the learning rate of the sweep's best
all-reduce and two neighbors on one seed, and both sides are then timed on three other
seeds.
"""

import json
import math
import os
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import NamedTuple

from advised_cluster import HOSTS_SCRIPT
from loss_runs.records import append_records, read_records
from result_files import DATA, ROOT, markdown

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.result import Outcome, Result
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.cli.exit_codes import TARGET_MISSED
from dsgd_bench.host import placement
from dsgd_bench.report import read_report

STUDY, TARGET_STEPS = "finetune", 40
RANKS, BANDWIDTH = 2, "1gbit"

REPEATS = 15
"""The repeats that the answer asks for when one confirming seed disagrees."""

TUNING_SEED, SEEDS = 100, (101, 102, 103)
"""The seeds of the script, which the sweep does not use."""

RATE_FACTORS = 1 / math.sqrt(2), 1, math.sqrt(2)
"""DDP's learning rates, relative to that of the sweep's all-reduce."""

RANK_PROGRAM = Path(__file__).with_name("finetune_rank.py")

WORK = ROOT / "build" / STUDY
WORK_RUNS_FILE = WORK / "runs.csv"
RUNS_FILE = DATA / "reference/finetune-runs.csv"
SWEEP_FILE = DATA / "reference/finetune-sweep.csv"
CALL_FILE = DATA / "reference/finetune-call.txt"

DDP = "DDP"


class Task(NamedTuple):
    """A run of the script with the pasted `code`, and a schedule of `steps`."""

    name: str
    code: str
    rate: float
    steps: int
    seed: int = TUNING_SEED


class Run(NamedTuple):
    """A run's seconds and steps to the target, which are infinite for a miss."""

    name: str
    rate: float
    seed: int
    seconds: float
    steps: float
    step_seconds: float
    final_loss: float


class SweepRow(NamedTuple):
    """A side of the sweep's result, and its speedup over the best all-reduce."""

    name: str
    rate: float
    seeds: int
    seconds: float
    speedup: float
    target: float


@contextmanager
def emulate_hosts() -> Iterator[None]:
    """Provide the hosts, and the variables that select their links."""
    machine = tomllib.loads(HOSTS_SCRIPT.with_suffix(".toml").read_text("utf-8"))
    del machine["env"][placement.SHARED_CORES_VARIABLE]
    os.environ |= machine["env"] | {
        "DSGD_BENCH_HOSTS": f"{STUDY}-",
        "OMP_NUM_THREADS": "1",
        "GLOO_SOCKET_IFNAME": "eth0",
        "HF_HUB_OFFLINE": "1",  # the hosts reach only each other
    }
    subprocess.run([HOSTS_SCRIPT, "down"], check=True)  # ends the ranks of a killed run
    try:
        options = "-n", str(RANKS), "--bandwidth", BANDWIDTH
        subprocess.run([HOSTS_SCRIPT, "up", *options], check=True)
        yield
    finally:
        subprocess.run([HOSTS_SCRIPT, "down"], check=True)


def run_on_hosts(*arguments: str | Path) -> None:
    """Run Python on each host, bound to a core that no other host uses."""
    cpus = {placement.core_of(cpu): cpu for cpu in sorted(placement.allowed_cpus())}
    if len(cpus) < RANKS:
        sys.exit(f"each of the {RANKS} hosts needs a core, but there is only one")
    ranks: list[str | Path] = []
    for cpu in list(cpus.values())[:RANKS]:
        ranks += ":", "-n", "1", "taskset", "-c", str(cpu), sys.executable, *arguments
    command = [HOSTS_SCRIPT, "run", "ctl", "mpiexec", *ranks[1:]]
    process = subprocess.run(command, cwd=WORK, check=False)
    if process.returncode != TARGET_MISSED:
        process.check_returncode()


def download_model() -> None:
    """Fill the cache of Hugging Face, by building the workload once."""
    command = sys.executable, "-c", "import docstrings; docstrings.make()"
    subprocess.run(command, cwd=ROOT / "configs/models", check=True)


def run_sweep() -> None:
    """Run the sweep, and then its further repeats; finished trials are reused."""
    options = "--contenders", "--confirm", f"--target-steps={TARGET_STEPS}"
    command = "-m", "dsgd_bench", "run", STUDY, *options
    run_on_hosts(*command)
    run_on_hosts(*command, f"--set=study.repeats={REPEATS}")


def read_answer() -> tuple[list[SweepRow], list[Task]]:
    """Return the best all-reduce and the best rival, and a task that repeats each."""
    folder = WORK / "results" / STUDY
    (study,) = read_report(folder).studies
    (column,) = study.columns
    result = column.verdict.result
    if not (result.baseline and result.rival and result.is_over_all_reduce):
        sys.exit(f"the sweep compares no rival with all-reduce: see {folder}")
    printed = [note.text for note in study.overview.notes if note.is_code]
    rows, tasks = [], []
    for config in result.baseline, result.rival:
        heading = f"script for {config.name} on"
        own = [x for x in printed if heading in " ".join(x.replace("#", "").split())]
        training = config.trial.training
        if not (own and training and training.budget.samples):
            sys.exit(f"the sweep prints no code for {config.name}: see {folder}")
        rate = float(f"{training.optimizer.lr:.3g}")
        steps = round(training.budget.samples / training.global_batch)
        rows.append(summarize_side(result, config, rate))
        tasks.append(Task(config.name, own[0], rate, steps))
    return rows, tasks


def summarize_side(result: Result, config: ConfigSummary, rate: float) -> SweepRow:
    """Return the figures that the answer gives for one side of its result."""
    speedup = 1.0 if config is result.baseline else result.speedup or math.nan
    if result.is_bound or result.outcome in (Outcome.UNRELIABLE, Outcome.NO_WINNER):
        speedup = math.nan
    return SweepRow(
        config.name,
        rate,
        len(config.compared.seeds),
        round(median_seconds(config), 2),
        round(speedup, 3),
        config.trial.factors["measure.target.loss"],
    )


def run_script(tasks: Sequence[Task], target: float) -> list[Run]:
    """Return the run of each task; those that are not yet stored share one launch."""

    def read_stored() -> dict[tuple[str, float, int], Run]:
        runs = read_records(WORK_RUNS_FILE, Run)
        return {(run.name, run.rate, run.seed): run for run in runs}

    stored = read_stored()
    if due := [x for x in tasks if (x.name, x.rate, x.seed) not in stored]:
        file = WORK / "tasks.json"
        file.write_text(json.dumps(due), "utf-8")
        run_on_hosts("-m", "mpi4py", RANK_PROGRAM, file, str(target))
        stored = read_stored()
    return [stored[task.name, task.rate, task.seed] for task in tasks]


def tune_ddp(task: Task, target: float) -> Task:
    """Return DDP's task with the learning rate that reaches the target first."""
    rates = [float(f"{task.rate * factor:.3g}") for factor in RATE_FACTORS]
    tasks = [task._replace(name=DDP, rate=rate) for rate in rates]
    runs = run_script(tasks, target)
    # The rate does not change the time of a step, so the steps are the quieter measure.
    best = min(runs, key=lambda run: (run.steps, run.final_loss))
    return tasks[runs.index(best)]


def format_seconds(seconds: float) -> str:
    """Return a time to the target."""
    return f"{seconds:.1f}" if seconds < math.inf else "missed"


def format_speedup(speedup: float) -> str:
    """Return a speedup, which a miss or an unreliable result leaves unknown."""
    return f"{speedup:.2f}" if 0 < speedup < math.inf else "none"


def finetune_table() -> str:
    """Return the times to the target in the sweep and in the script."""
    rows = []
    baseline, rival = read_records(SWEEP_FILE, SweepRow)
    for side in baseline, rival:
        seconds = f"{format_seconds(side.seconds)} (median of {side.seeds} seeds)"
        speedup = "" if side is baseline else f"**{format_speedup(side.speedup)}**"
        rows.append(("the sweep", side.name, f"{side.rate:.3g}", seconds, speedup))

    runs = [run for run in read_records(RUNS_FILE, Run) if run.seed != TUNING_SEED]
    ddp = [run for run in runs if run.name == DDP]
    pasted = [run for run in runs if run.name != DDP]
    ratios = [a.seconds / b.seconds for a, b in zip(ddp, pasted, strict=True)]
    typical = math.nan if any(map(math.isnan, ratios)) else median(ratios)
    by_seed = ", ".join(map(format_speedup, ratios))
    sides = (
        ("DDP with its bf16 hook", ddp, ""),
        (
            f"{rival.name}, as printed",
            pasted,
            f"**{format_speedup(typical)}** ({by_seed})",
        ),
    )
    for name, own, speedup in sides:
        seconds = ", ".join(format_seconds(run.seconds) for run in own)
        rows.append(("a plain script", name, f"{own[0].rate:.3g}", seconds, speedup))
    time = f"seconds to a loss of {baseline.target:.3g}"
    return markdown(("program", "algorithm", "learning rate", time, "speedup"), rows)


TABLES = (finetune_table,)


def main() -> None:
    """Run whatever is missing, and write the data files."""
    WORK.mkdir(parents=True, exist_ok=True)
    download_model()
    with emulate_hosts():
        run_sweep()
        (baseline, rival), (baseline_task, rival_task) = read_answer()
        ddp_task = tune_ddp(baseline_task, baseline.target)
        tasks: list[Task] = []
        for seed in SEEDS:
            tasks += ddp_task._replace(seed=seed), rival_task._replace(seed=seed)
        run_script(tasks, baseline.target)
    SWEEP_FILE.unlink(missing_ok=True)
    append_records(SWEEP_FILE, (baseline, rival))
    CALL_FILE.write_text(f"{rival_task.code}\n", "utf-8")
    shutil.copy(WORK_RUNS_FILE, RUNS_FILE)


if __name__ == "__main__":
    main()

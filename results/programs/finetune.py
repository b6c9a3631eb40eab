"""Fine-tuning of MiniLM: the sweep's answer, and its printed call against plain DDP.

    python results/programs/finetune.py

needs root, two idle cores, PyTorch and transformers, and downloads the model. It
resumes after an interruption. To measure again, delete build/finetune.

The study ``finetune`` runs on two emulated hosts, each on its own core. The changes
that its report prints for each side are then pasted into `finetune_rank`, which has the
trial's optimizer and schedule. DDP searches its learning rate on one seed, from that of
the sweep's best all-reduce, and both sides are then timed on three other seeds.
"""

import json
import math
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import NamedTuple

from loss_runs.records import append_records, read_records
from result_files import DATA, ROOT, markdown
from two_hosts import emulate_hosts, read_sides, run_on_hosts

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.result import Outcome, Result
from dsgd_bench.analysis.winners import median_seconds

STUDY, TARGET_STEPS = "finetune", 40
BANDWIDTH = "1gbit"

TUNING_SEED, SEEDS = 100, (101, 102, 103)
"""The seeds of the script, which the sweep does not use."""

RATE_RATIO = math.sqrt(2)
"""The ratio of neighboring learning rates in DDP's search."""

LENGTH = 3
"""The samples of a run of the script, as a multiple of those of the target's steps."""

RANK_PROGRAM = Path(__file__).with_name("finetune_rank.py")

WORK = ROOT / "build" / STUDY
WORK_RUNS_FILE = WORK / "runs.csv"
RUNS_FILE = DATA / "reference/finetune-runs.csv"
SWEEP_FILE = DATA / "reference/finetune-sweep.csv"
CALL_FILE = DATA / "reference/finetune-call.txt"

DDP = "DDP"


class Task(NamedTuple):
    """A run of the script with the pasted `code`, at a constant rate after warm-up."""

    name: str
    code: str
    rate: float
    warmup_epochs: float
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


def download_model() -> None:
    """Fill the cache of Hugging Face, by building the workload once."""
    command = sys.executable, "-c", "import docstrings; docstrings.make()"
    subprocess.run(command, cwd=ROOT / "configs/models", check=True)


def run_sweep() -> None:
    """Run the sweep; finished trials are reused."""
    run_on_hosts(
        WORK, "-m", "dsgd_bench", "run", STUDY, f"--target-steps={TARGET_STEPS}"
    )


def read_answer() -> tuple[list[SweepRow], list[Task]]:
    """Return the best all-reduce and the best rival, and a task that repeats each."""
    result, sides = read_sides(WORK / "results" / STUDY)
    rows, tasks = [], []
    for config, code in sides:
        training = config.trial.training
        if not training:
            sys.exit(f"the trials of {config.name} do not record their optimizer")
        rate = float(f"{training.optimizer.lr:.3g}")
        rows.append(summarize_side(result, config, rate))
        tasks.append(Task(config.name, code, rate, training.optimizer.schedule.warmup))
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
        run_on_hosts(WORK, "-m", "mpi4py", RANK_PROGRAM, file, str(target))
        stored = read_stored()
    return [stored[task.name, task.rate, task.seed] for task in tasks]


def tune_ddp(task: Task, target: float) -> Task:
    """Return DDP's task with a rate that reaches the target before both neighbors."""
    center = 0
    while True:
        powers = center, center - 1, center + 1
        rates = [float(f"{task.rate * RATE_RATIO**power:.3g}") for power in powers]
        tasks = [task._replace(name=DDP, rate=rate) for rate in rates]
        runs = run_script(tasks, target)
        # The rate does not change the time of a step, so the steps are less noisy.
        best = runs.index(min(runs, key=lambda run: (run.steps, run.final_loss)))
        if best == 0:
            return tasks[0]
        center = powers[best]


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
        basis = f"geometric mean of {side.seeds} seeds"
        seconds = f"{format_seconds(side.seconds)} ({basis})"
        speedup = "" if side is baseline else f"**{format_speedup(side.speedup)}**"
        rows.append(("the sweep", side.name, f"{side.rate:.3g}", seconds, speedup))

    runs = [run for run in read_records(RUNS_FILE, Run) if run.seed != TUNING_SEED]
    ddp = [run for run in runs if run.name == DDP]
    pasted = [run for run in runs if run.name != DDP]
    ratios = [a.seconds / b.seconds for a, b in zip(ddp, pasted, strict=True)]
    typical = math.nan if any(map(math.isnan, ratios)) else median(ratios)
    by_seed = ", ".join(map(format_speedup, ratios))
    sides = (
        (f"{baseline.name} in DDP, as printed", ddp, ""),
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
    with emulate_hosts(BANDWIDTH):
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

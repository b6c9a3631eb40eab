"""The race's advice in a DDP script that trains several times as long.

    dsgd-bench data fetch foldoc
    python results/programs/long_training.py

needs root, two idle cores and PyTorch. It resumes after an interruption. To measure
again, delete build/long-training.

The script's learning rate is tuned first, on one seed. The script then offers its job,
whose sweep runs without any option. The changes that the sweep prints for each side are
applied to the script. On three other seeds, each side's schedule is run to its end at
the advised length, and at lengths a fifth apart, until two of them enclose the
unchanged script's final loss. So is all-reduce with a larger batch, which tends to gain
more in a long training than in the race.
"""

import json
import math
import re
import shutil
import sys
from pathlib import Path
from statistics import median
from typing import NamedTuple

from long_training_runs.tasks import Run, Task
from loss_runs.records import append_records, read_records
from result_files import DATA, ROOT, markdown
from two_hosts import emulate_hosts, join_comments, read_sides, run_on_hosts

from dsgd_bench.algorithms import BASELINE
from dsgd_bench.config.training_call import format_ddp_changes
from dsgd_bench.spec import communication
from dsgd_bench.spec.trial import AlgorithmSpec

BANDWIDTH = "120mbit"
"""The rate at which the model's 120,768 floats take 32 ms."""

STEPS = 4800
BATCH = 16
LENGTH_RATIO = 5
"""The least ratio of the script's `STEPS` to those of plain DDP in the race."""

TUNING_SEED, SEEDS = 100, (101, 102, 103)
"""The seeds of the script, which the sweep does not use."""

FIRST_RATE, WEIGHT_DECAY = 0.004, 0.01
LENGTH_FACTOR, MAX_LENGTHS = 1.2, 5

LARGE_BATCH_NAME, ACCUMULATION = "all-reduce, 4 batches", 4

SCRIPT = Path(__file__).with_name("long_training_runs") / "script.py"
UNCHANGED = Task(
    "plain DDP", f"...  # every batch of {BATCH}", FIRST_RATE, WEIGHT_DECAY, STEPS, 0
)

WORK = ROOT / "build" / "long-training"
WORK_RUNS_FILE = WORK / "runs.csv"
RUNS_FILE = DATA / "reference/long-training-runs.csv"
SWEEP_FILE = DATA / "reference/long-training-sweep.csv"
CHANGES_FILE = DATA / "reference/long-training-changes.txt"


class Side(NamedTuple):
    """A side of the sweep's result, with its speedups there and its advised steps."""

    name: str
    over_plain: float
    over_all_reduce: float
    steps: int


def run_script(task: Task) -> Run:
    """Return the run of a task, which starts only if it is not yet stored."""
    key = task.name, task.rate, task.steps, task.seed
    for run in read_records(WORK_RUNS_FILE, Run):
        if (run.name, run.rate, run.steps, run.seed) == key:
            return run
    script = "-m", "mpi4py", "-m", "long_training_runs.script"
    run_on_hosts(WORK, *script, json.dumps(task), WORK_RUNS_FILE)
    return read_records(WORK_RUNS_FILE, Run)[-1]


def tune_script() -> Task:
    """Return the script with a rate that beats both half and twice that rate."""
    best = UNCHANGED._replace(seed=TUNING_SEED)
    while True:
        tasks = [best._replace(rate=best.rate * factor) for factor in (1, 0.5, 2)]
        leader = min(tasks, key=lambda task: run_script(task).loss)
        if leader == best:
            return best
        best = leader


def sweep_script(script: Task) -> None:
    """Offer the script's job, unless that is stored, and run or resume its sweep."""
    if not (WORK / "job.py").exists():
        copy = shutil.copy(SCRIPT, WORK / "train.py")  # an offer is saved beside it
        arguments = copy, json.dumps(script), WORK_RUNS_FILE
        run_on_hosts(WORK, *arguments, DSGD_BENCH_OFFER="job")
    run_on_hosts(WORK, "-m", "dsgd_bench", "run", "sweep", "--workload", "job.py:make")


def apply_changes(script: Task, name: str, code: str) -> Task:
    """Return the script with the printed code, and the factors of its comments."""

    def read_factor(words: str) -> float:
        factor = re.search(rf"{words} by ([\d.]*\d)", join_comments(code))
        return float(factor[1]) if factor else 1.0

    return script._replace(
        name=name,
        code=code,
        rate=script.rate * read_factor("peak learning rate"),
        decay=script.decay * read_factor("weight decay"),
        steps=round(script.steps * read_factor("warm-up steps")),
    )


def read_advice(script: Task) -> tuple[list[Side], list[Task]]:
    """Return the sweep's two sides, and the script as each of them changes it."""
    result, printed = read_sides(WORK / "results" / "sweep")
    if not (result.plain and result.speedup):
        sys.exit("the sweep has no speedup over plain DDP")
    race_steps = result.plain.plain.group.median(lambda run: run.target.steps)
    if not race_steps or LENGTH_RATIO * race_steps > STEPS:
        sys.exit(f"the script is too short for a race of {race_steps} steps")
    all_reduce_speedup = result.plain.speedup
    if result.plain.best is result.rival:
        all_reduce_speedup /= result.speedup
    sides, tasks = [], []
    for (config, code), speedup in zip(printed, (1.0, result.speedup), strict=True):
        task = apply_changes(script, config.name, code)
        over_plain = all_reduce_speedup * speedup
        sides.append(Side(task.name, over_plain, speedup, task.steps))
        tasks.append(task)
    return sides, tasks


def enlarge_batch(script: Task) -> Task:
    """Return the script with 16-bit messages, accumulation and square-root scaling."""
    form = AlgorithmSpec(BASELINE, {communication.KEY: "bfloat16"})
    lines = format_ddp_changes(form, BATCH, ACCUMULATION)
    return script._replace(
        name=LARGE_BATCH_NAME,
        code="\n".join(lines),
        rate=script.rate * math.sqrt(ACCUMULATION),
        decay=script.decay * math.sqrt(ACCUMULATION),
        steps=round(script.steps / ACCUMULATION * LENGTH_FACTOR),
    )


def enclose_loss(task: Task, loss: float) -> None:
    """Run the advised length, and others until two enclose a loss."""
    is_reached = run_script(task).loss <= loss
    for power in range(1, MAX_LENGTHS):
        steps = round(task.steps * LENGTH_FACTOR ** (-power if is_reached else power))
        if (run_script(task._replace(steps=steps)).loss <= loss) != is_reached:
            return


def interpolate(runs: list[Run], loss: float) -> tuple[float, float]:
    """Return the seconds and steps of the shortest schedule that ends at a loss."""
    shorter = None
    for run in sorted(runs, key=lambda run: run.steps):
        if run.loss > loss:
            shorter = run
        elif shorter is None:
            return run.seconds, run.steps
        else:
            share = (shorter.loss - loss) / (shorter.loss - run.loss)
            seconds = shorter.seconds + share * (run.seconds - shorter.seconds)
            return seconds, shorter.steps + share * (run.steps - shorter.steps)
    return math.inf, math.inf


def list_crossings(name: str) -> list[tuple[float, float]]:
    """Return a variant's seconds and steps to the unchanged script's loss, by seed."""
    runs = read_records(RUNS_FILE, Run)
    crossings = []
    for seed in SEEDS:
        own = [run for run in runs if run.seed == seed]
        (loss,) = [run.loss for run in own if run.name == UNCHANGED.name]
        crossings.append(interpolate([run for run in own if run.name == name], loss))
    return crossings


def format_speedups(slower: str, faster: str) -> str:
    """Return the median speedup of one variant over another, and each seed's."""
    pairs = zip(list_crossings(slower), list_crossings(faster), strict=True)
    ratios = [before / after for (before, _), (after, _) in pairs]
    by_seed = ", ".join(f"{ratio:.2f}" for ratio in ratios)
    return f"**{median(ratios):.2f}** ({by_seed})"


def format_advised_seconds(side: Side) -> str:
    """Return the median duration of the whole schedule that the sweep advised."""
    runs = read_records(RUNS_FILE, Run)
    advised = [run for run in runs if (run.name, run.steps) == (side.name, side.steps)]
    return f"{median(run.seconds for run in advised):.0f}"


def long_training_table() -> str:
    """Return the script's times and speedups, beside the sweep's speedups."""
    baseline, rival = read_records(SWEEP_FILE, Side)
    names = UNCHANGED.name, baseline.name, rival.name, LARGE_BATCH_NAME
    seconds, lengths = [], []
    for name in names:
        crossings = list_crossings(name)
        seconds.append(f"{median(seconds for seconds, _ in crossings):.0f}")
        lengths.append(f"{median(steps for _, steps in crossings):,.0f}")
    over_plain = [format_speedups(UNCHANGED.name, name) for name in names[1:]]
    over_baseline = [format_speedups(baseline.name, name) for name in names[2:]]
    sides = baseline, rival
    rows = [
        ("seconds to the script's loss", *seconds),
        ("steps to that loss", *lengths),
        ("steps that the sweep advised", "", *(f"{x.steps:,}" for x in sides), ""),
        ("seconds of these steps", "", *map(format_advised_seconds, sides), ""),
        ("speedup over plain DDP", "", *over_plain),
        ("the same in the sweep", "", *(f"{x.over_plain:.2f}" for x in sides), ""),
        ("speedup over the advised all-reduce", "", "", *over_baseline),
        ("the same in the sweep", "", "", f"{rival.over_all_reduce:.2f}", ""),
    ]
    return markdown(("", *names), rows)


TABLES = (long_training_table,)


def main() -> None:
    """Run whatever is missing, and write the data files."""
    WORK.mkdir(parents=True, exist_ok=True)
    with emulate_hosts("none"):  # the links change no loss of DDP
        script = tune_script()
    with emulate_hosts(BANDWIDTH):
        sweep_script(script)
        sides, tasks = read_advice(script)
        for seed in SEEDS:
            loss = run_script(script._replace(seed=seed)).loss
            for task in *tasks, enlarge_batch(script):
                enclose_loss(task._replace(seed=seed), loss)
    SWEEP_FILE.unlink(missing_ok=True)
    append_records(SWEEP_FILE, sides)
    CHANGES_FILE.write_text("\n\n".join(task.code for task in tasks) + "\n", "utf-8")
    shutil.copy(WORK_RUNS_FILE, RUNS_FILE)


if __name__ == "__main__":
    main()

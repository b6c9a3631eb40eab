"""The shipped sweep on MPI and in the simulator: its times to target and its duration.

    python results/programs/sweep_results.py FOLDER

Each command adds one seed to the results in FOLDER, so it trains as much as a user's.
A second call with the same FOLDER resumes.
"""

import csv
import shutil
import subprocess
import sys
import time
from math import inf
from pathlib import Path
from statistics import median

from result_files import DATA, FIGURES, markdown, read_rows

from dsgd_bench.analysis.display_names import name_kind
from dsgd_bench.cli.exit_codes import TARGET_MISSED
from dsgd_bench.config.cells.conditions import LARGE_MESSAGES_NAME
from dsgd_bench.report import read_report
from dsgd_bench.spec.forms import DROP_STRAGGLERS

TIMES, DURATIONS = "reference/sweep.csv", "reference/sweep-durations.csv"

SEEDS = {"run": 3, "simulate": 3}
"""Number of seeds for each command."""

CONTROL = name_kind("independent")

ALGORITHM_NAMES = "all-reduce", "AD-PSGD", "DASGD", "SGP", "OD-SGD"
"""The README's columns; each name is a part of the names of its rows in `TIMES`."""

OUR_VARIANTS = "adpsgd-shared", "odsgd-colocated"

CONDITION_LABELS = {
    "no slowdown": "no slowdown",
    "one rank 10 times slower": "one rank 10\N{MULTIPLICATION SIGN} slower",
    "random delays": "random delays",
    "large messages, throttled": "slow links",
}
"""The answer's name for each condition of the README, by its name in `TIMES`."""

Record = dict[str, object]


def train(command: str, results: Path, seeds: int) -> None:
    """Run those trials of the first seeds that `results` lacks."""
    options = "--results", str(results), "--set", f"study.repeats={seeds}"
    process = subprocess.run(["dsgd-bench", command, "sweep", *options], check=False)
    if process.returncode != TARGET_MISSED:
        process.check_returncode()


def add_seed(command: str, results: Path, seed: int) -> float:
    """Run the trials of one more seed, unless they have run; return their seconds."""
    record = results / f"seconds-{seed}.txt"
    if not record.exists():
        for seeds in results.glob("sweep/*/seeds.json"):
            seeds.unlink()  # a user's command simulates them too
        started = time.monotonic()
        train(command, results, seed + 1)
        record.write_text(str(time.monotonic() - started), encoding="utf-8")
    return float(record.read_text(encoding="utf-8"))


def measure(command: str, results: Path) -> tuple[list[Record], list[Record]]:
    """Return the time to target of each trial, and the duration of each command."""
    elapsed = [add_seed(command, results, seed) for seed in range(SEEDS[command])]
    report = read_report(results / "sweep")
    (study,) = report.studies
    runs = study.rows
    times: list[Record] = [
        {
            "command": command,
            "row": config.name,
            "algorithm": run.trial.label,
            "ranks": run.trial.ranks,
            "condition": column.condition,
            "seed": run.trial.seed,
            "seconds": f"{run.target.seconds or inf:.4g}",
            "steps": f"{run.target.steps or inf:.0f}",
        }
        for column in study.columns
        for config in column.verdict.configs
        for run in config.group.runs
    ]
    durations: list[Record] = []
    for seed, seconds in enumerate(elapsed):
        training = sum(
            run.quality.curve[-1][0] for run in runs if run.trial.seed == seed
        )
        durations.append(
            {
                "command": command,
                "seconds": f"{seconds:.1f}",
                "training": f"{training:.1f}",
            }
        )
    return times, durations


def write_records(name: str, records: list[Record]) -> None:
    """Write a CSV file in `DATA`."""
    with (DATA / name).open("w", encoding="utf-8", newline="") as file:
        writer = csv.DictWriter(file, records[0], lineterminator="\n")
        writer.writeheader()
        writer.writerows(records)


def sweep_errors() -> str:
    """Return the simulator's errors, between the medians over the same seeds.

    Large messages are left out, because the two commands send them at different rates.
    """
    cells: dict[tuple[str, ...], dict[str, list[float]]] = {}
    for row in read_rows(TIMES):
        if row["row"] != CONTROL and LARGE_MESSAGES_NAME not in row["condition"]:
            cell = cells.setdefault(
                (row["row"], row["algorithm"], row["ranks"], row["condition"]), {}
            )
            cell.setdefault(row["command"], []).append(float(row["seconds"]))
    errors: dict[str, list[float]] = {"all": []}
    for (name, *_), cell in cells.items():
        if inf in map(median, cell.values()):
            continue
        error = 100 * (median(cell["simulate"]) / median(cell["run"]) - 1)
        errors["all"].append(error)
        errors.setdefault(name, []).append(error)
    rows = []
    for name, values in errors.items():
        typical, worst = median(map(abs, values)), max(values, key=abs)
        rows.append((name, str(len(values)), f"{typical:.1f} %", f"{worst:+.1f} %"))
    return markdown(
        ("algorithm", "cells", "median absolute error", "worst error"), rows
    )


def sweep_durations() -> str:
    """Return the median duration of each command over its seeds."""
    rows = []
    for command in SEEDS:
        runs = [row for row in read_rows(DURATIONS) if row["command"] == command]
        seconds = median(float(row["seconds"]) for row in runs)
        share = median(float(row["training"]) / float(row["seconds"]) for row in runs)
        training = f"{100 * share:.0f} %" if command == "run" else ""
        rows.append((f"`dsgd-bench {command} sweep`", f"{seconds:.0f} s", training))
    return markdown(("command", "duration", "of which training"), rows)


def list_medians() -> dict[str, dict[tuple[str, str], float]]:
    """Return the median seconds on the most MPI ranks, by condition, row and form."""
    runs = [row for row in read_rows(TIMES) if row["command"] == "run"]
    most = max(int(run["ranks"]) for run in runs)
    times: dict[tuple[str, str, str], list[float]] = {}
    for run in runs:
        if int(run["ranks"]) == most:
            key = run["condition"], run["row"], run["algorithm"]
            times.setdefault(key, []).append(float(run["seconds"]))
    medians: dict[str, dict[tuple[str, str], float]] = {}
    for (condition, row, form), seconds in times.items():
        medians.setdefault(condition, {})[row, form] = median(seconds)
    return medians


def format_best(medians: dict[tuple[str, str], float], name: str) -> str:
    """Return the time of an algorithm's fastest form, with a star for our variants.

    If that form was told the slow rank, the best time without that hint follows.
    """
    own = {form: seconds for (row, form), seconds in medians.items() if name in row}
    best = min(own.values())
    if best == inf:
        return "not reached"
    text = f"{best:.2f}"
    if min(own, key=own.__getitem__).startswith(OUR_VARIANTS):
        text += r"\*"
    untold = min(own[form] for form in own if DROP_STRAGGLERS not in form)
    return text if best == untold else f"{text} ({untold:.2f})"


def sweep_seconds() -> str:
    """Return the measured time to target of each algorithm in each condition."""
    medians = list_medians()
    rows = []
    for condition, label in CONDITION_LABELS.items():
        cells = [format_best(medians[condition], name) for name in ALGORITHM_NAMES]
        rows.append((label, *cells))
    return markdown(("condition", *ALGORITHM_NAMES), rows)


TABLES = sweep_errors, sweep_durations, sweep_seconds


def main(folder: Path) -> None:
    """Measure both commands, and keep the picture of the runs on MPI."""
    times, durations = [], []
    for command in SEEDS:
        new_times, new_durations = measure(command, folder / command)
        times += new_times
        durations += new_durations
    write_records(TIMES, times)
    write_records(DURATIONS, durations)
    shutil.copy(folder / "run/sweep/figures/sweep-why.png", FIGURES)


if __name__ == "__main__":
    main(Path(sys.argv[1]))

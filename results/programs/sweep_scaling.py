"""The figure of the simulated time to target against the number of ranks.

    python results/programs/sweep_scaling.py FOLDER [--nodes 2 4] [--group-sizes 4]

The sweep has ResNet-50's size and gradient time, and a critical batch of 25,600 at 32
per rank. Its probes choose a form of each row for each group size, which then gets the
median of three seeds from `stacked_times`. FOLDER keeps the simulations, so the program
resumes. The sizes are simulated in parallel, and the data file keeps its other rows.
"""

import argparse
import csv
import math
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import numpy as np
from msgspec.structs import replace
from result_files import DATA, FIGURES, Row, markdown, read_rows
from stacked_times import Simulations, plan_trials, queue_broadcasts
from threadpoolctl import threadpool_limits

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config import read_study
from dsgd_bench.config.cells.protocols import FIRST_SEED
from dsgd_bench.host import parallel
from dsgd_bench.report.figures import drawing, output_file, style
from dsgd_bench.spec import communication
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study.stacked.problem import RunSettings

FILE, PAPER_FILE = "reference/sweep-scaling.csv", "reference/sweep-sgp-layout.csv"
NODES, RANKS_PER_NODE, GIGABITS = (2, 4, 8, 16, 32, 64), 4, (100, 10)
MAX_DASGD_WORKERS = 64
"""With more workers, the formula expects over 14 times all-reduce's samples."""

BYTES_PER_RANK = 2**22
"""Rough memory of a simulated rank, which limits the sizes that run at a time."""

SIZE_COLUMNS = "ranks", "ranks_per_worker"

SEEDS = range(FIRST_SEED, FIRST_SEED + 3)

CHANGES = (
    *("compute.parameters=25600000", "compute.seconds=0.087"),
    "problem.kind=diluted-digits",
    *("problem.critical_batch=25600", "problem.model_batch=32"),
    *("network.preset=infiniband-100", f"network.ranks_per_node={RANKS_PER_NODE}"),
    *("axes.slowdowns=['none','delays']", "forms.probe=true"),
)

PAPER_NODES, PAPER_RANKS_PER_NODE = 32, 8
"""The layout of the SGP paper's largest run, which also had 32 samples per rank."""

ROWS = {
    "allreduce": "best all-reduce",
    "allreduce-bucketed": "best all-reduce",
    "adpsgd-shared": "AD-PSGD*",
    "dasgd": "DASGD",
    "osgp": "SGP",
    "odsgd-colocated": "OD-SGD*",
}
"""The line of each algorithm that runs with large messages; * marks our variants."""


def list_trials(
    gigabits: int, nodes: int, group_size: int, folder: Path
) -> Iterator[Trial]:
    """Yield the forms that the sweep's probes choose for one cluster and group size."""
    cluster = (
        f"study.ranks={nodes * RANKS_PER_NODE}",
        f"network.inter_node.bandwidth={gigabits}e9",
    )
    study = read_study("sweep", (*CHANGES, *cluster))
    trials = tuple(
        queue_broadcasts(trial)
        for trial in study.trials
        if trial.ranks_per_worker == group_size
        and (trial.algorithm.kind != "dasgd" or trial.ranks <= MAX_DASGD_WORKERS)
    )
    chosen = plan_trials(replace(study, trials=trials), folder / f"{gigabits}-{nodes}")
    return (x for x in chosen if not ALGORITHMS[x.algorithm.kind].control)


def count_median_epochs(trial: Trial, simulations: Simulations) -> float:
    """Return the median of the seeds' epochs to the target."""
    lr, momentum = trial.optimizer.lr, trial.optimizer.momentum
    runs = [RunSettings(lr, momentum, seed) for seed in SEEDS]
    return float(np.median(simulations.count_epochs(trial, runs)))


def measure(gigabits: int, trial: Trial, simulations: Simulations) -> dict[str, object]:
    """Return a trial's row of the data file; a missed target takes infinitely long."""
    median = count_median_epochs(trial, simulations)
    seconds = median * simulations.time_epoch(trial) if median < math.inf else median
    is_delayed = trial.slowdown.kind == "heavy-tailed"
    row: dict[str, object] = {
        "gigabits": gigabits,
        "condition": "random delays" if is_delayed else "no slowdown",
        "ranks": trial.mpi_ranks,
        "kind": trial.algorithm.kind,
        "accumulation": trial.compute.accumulation,
        "bits": 16 if communication.sixteen_bit_dtype(trial.algorithm.settings) else 32,
        "epochs": round(median, 3),
        "seconds": round(seconds, 2),
        "ranks_per_worker": trial.ranks_per_worker,
    }
    print(*row.values(), flush=True)
    return row


def measure_size(
    nodes: int, group_sizes: list[int], folder: Path
) -> list[dict[str, object]]:
    """Return the rows of one size, at every rate."""
    simulations = Simulations(folder)
    return [
        measure(gigabits, trial, simulations)
        for group_size in group_sizes
        for gigabits in GIGABITS
        for trial in list_trials(gigabits, nodes, group_size, folder)
    ]


def measure_paper_layout(folder: Path) -> list[dict[str, object]]:
    """Return the epochs of SGP and of all-reduce with the paper's nodes and batch."""
    layout = (
        f"study.ranks={PAPER_NODES * PAPER_RANKS_PER_NODE}",
        f"study.ranks_per_worker={PAPER_RANKS_PER_NODE}",
        f"network.ranks_per_node={PAPER_RANKS_PER_NODE}",
    )
    problem = [change for change in CHANGES if change.startswith("problem.")]
    rows: list[dict[str, object]] = []
    for kind in ("allreduce", "sgp", "osgp"):
        cell = f"algorithm.kind={kind}", "slowdown.kind=none"
        (trial,) = read_study("sweep", (*problem, *layout, *cell)).trials
        epochs = count_median_epochs(trial, Simulations(folder))
        rows.append({"kind": kind, "epochs": round(epochs, 3)})
    return rows


def find_fastest(rows: list[Row]) -> dict[str, dict[str, dict[int, float]]]:
    """Return the seconds of the fastest form, by panel, line and number of ranks."""
    panels: dict[str, dict[str, dict[int, float]]] = {}
    for row in sorted(rows, key=lambda row: (-int(row["gigabits"]), row["condition"])):
        title = f"{row['gigabits']} Gbit/s, {row['condition']}"
        lines = panels.setdefault(title, {name: {} for name in ROWS.values()})
        line, ranks = lines[ROWS[row["kind"]]], int(row["ranks"])
        line[ranks] = min(float(row["seconds"]), line.get(ranks, math.inf))
    return panels


def draw() -> None:
    """Draw one panel per link rate and condition; a miss leaves a gap in its line."""
    panels = find_fastest(read_rows(FILE))
    with style.figure_style():
        figure, grid = drawing.create_panels(list(panels), 2, sharey=True)
        styles = dict(style.assign_styles(list(ROWS.values())))
        styles[ROWS["allreduce"]] = styles[ROWS["allreduce"]]._replace(color="black")
        for axes, lines in zip(grid, panels.values(), strict=True):
            for name, line in lines.items():
                color, marker, dash = styles[name]
                ranks, seconds = list(line), list(line.values())
                axes.plot(ranks, seconds, c=color, marker=marker, ls=dash, label=name)
        drawing.label_log_panels(figure, "ranks", "simulated time to target [s]")
        for axes in grid:
            axes.set_xticks([nodes * RANKS_PER_NODE for nodes in NODES])
        output_file.save(figure, FIGURES / "sweep-scaling.png")


def scaling_speedups() -> str:
    """Return the speedup of the best rival over the best all-reduce in each panel."""
    lines = []
    for title, times in find_fastest(read_rows(FILE)).items():
        baseline = times.pop(ROWS["allreduce"])
        speedups = (
            seconds / min(line.get(ranks, math.inf) for line in times.values())
            for ranks, seconds in baseline.items()
        )
        lines.append([title, *(f"{speedup:.2f}" for speedup in speedups)])
    sizes = (f"{ranks} ranks" for ranks in baseline)
    return markdown(["speedup of the best rival", *sizes], lines)


def sgp_layout() -> str:
    """Return our cost in samples in the SGP paper's layout."""
    epochs = {row["kind"]: float(row["epochs"]) for row in read_rows(PAPER_FILE)}
    sgp, osgp = (epochs[kind] / epochs["allreduce"] for kind in ("sgp", "osgp"))
    return (
        f"In that layout, the diluted digits give **{sgp:.1f}** for SGP, and {osgp:.1f}"
        " for its overlapped form."
    )


TABLES = (scaling_speedups, sgp_layout)


def write_rows(name: str, rows: list[dict[str, object]]) -> None:
    """Write a data file."""
    with (DATA / name).open("w", encoding="utf-8") as file:
        writer = csv.DictWriter(file, rows[0], lineterminator="\n")
        writer.writeheader()
        writer.writerows(rows)


def main() -> None:
    """Simulate every size at every rate, and write the data file."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("folder", type=Path)
    parser.add_argument("--nodes", type=int, nargs="+", default=NODES)
    both = [1, RANKS_PER_NODE]
    parser.add_argument(
        "--group-sizes", type=int, nargs="+", choices=both, default=both
    )
    arguments = parser.parse_args()
    group_sizes, folder = sorted(set(arguments.group_sizes)), arguments.folder
    sizes = sorted(set(arguments.nodes), reverse=True)  # the longest task first
    tasks = [partial(measure_size, nodes, group_sizes, folder) for nodes in sizes]
    task_bytes = [nodes * RANKS_PER_NODE * BYTES_PER_RANK for nodes in sizes]
    with threadpool_limits(1):
        processes = parallel.count_processes(len(tasks), task_bytes)
        measured = parallel.run_tasks(tasks, processes)
    rows = [row for rows_of_size in measured for row in rows_of_size]
    for row in read_rows(FILE) if (DATA / FILE).exists() else ():
        nodes = int(row["ranks"]) // RANKS_PER_NODE
        if nodes not in sizes or int(row["ranks_per_worker"]) not in group_sizes:
            rows.append(dict(row))
    rows.sort(key=lambda row: [int(str(row[key])) for key in SIZE_COLUMNS])
    write_rows(FILE, rows)
    if max(NODES) in sizes:
        write_rows(PAPER_FILE, measure_paper_layout(folder))


if __name__ == "__main__":
    main()

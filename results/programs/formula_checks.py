"""An attempt to beat the formula of the diluted digits with other rates and momenta.

    python results/programs/formula_checks.py FILE.csv [--ranks 32 128] [--rows sgp]

It appends one line per cell to FILE, and skips the cells that FILE has. `epochs` is the
median of the formula's setting, and `gain` divides it by that of the best neighbor.
Accumulation is simulated as a larger batch.
"""

import argparse
import csv
import math
from functools import partial
from itertools import product
from pathlib import Path

from grid_search import compare
from result_files import read_rows
from stacked_times import queue_broadcasts, simplify

from dsgd_bench.config.cells.protocols import FIRST_SEED
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study.loader import read_study
from dsgd_bench.study.stacked.runs import train

FILE = "reference/sweep-formula.csv"
CRITICAL_RANKS, GRADIENT_SECONDS = 800, 0.087
CHALLENGED_RANKS = 32, 128
SEEDS = 3

DELAYS = "slowdown.kind=heavy-tailed", "slowdown.factor=2", "slowdown.alpha=3"
PARAMETERS, HALVED = 25_600_000, "algorithm.communication_dtype=bfloat16"
LOADED = f"compute.parameters={PARAMETERS}", HALVED

LOADED_RANKS = 32
"""On more ranks, DASGD gets a smaller model with the same load. With the whole model,
the formula gives it up on 128 ranks."""

ROWS = {
    "allreduce": ("allreduce",),
    "sgp": ("sgp",),
    "osgp": ("osgp",),
    "odsgd": ("odsgd-colocated",),
    "adpsgd": ("adpsgd", *DELAYS),
    "adpsgd-shared": ("adpsgd-shared", *LOADED),
    "dasgd": ("dasgd",),
    "dasgd-delays": ("dasgd", *DELAYS),
    "dasgd-loaded": ("dasgd", *LOADED),
    "dasgd-loaded-delays": ("dasgd", *LOADED, *DELAYS),
}
"""The algorithm of each row, and its further overrides."""

HEADER = "row", "ranks", "batches", "epochs", "misses", "gain", "lr", "momentum"


def build_trial(row: str, ranks: int, batches: int) -> Trial:
    """Return the sweep's trial on nodes of four ranks at 100 Gbit/s."""
    kind, *changes = ROWS[row]
    if kind == "dasgd" and HALVED in changes and ranks > LOADED_RANKS:
        changes[0] = f"compute.parameters={PARAMETERS * LOADED_RANKS // ranks}"
    overrides = (
        "problem.kind=diluted-digits",
        f"problem.critical_batch={2 * CRITICAL_RANKS}",
        f"problem.batch={2 * batches}",
        f"compute.seconds={GRADIENT_SECONDS * batches}",
        "network.preset=infiniband-100",
        "network.ranks_per_node=4",
        f"study.ranks={ranks}",
        f"algorithm.kind={kind}",
        *(() if DELAYS[0] in changes else ("slowdown.kind=none",)),
        *changes,
    )
    return queue_broadcasts(read_study("sweep", overrides).trials[0])


def list_neighbors(lr: float, momentum: float) -> list[tuple[float, float]]:
    """Return a lower and a higher rate, and two momenta with the same final step."""
    damping = 1 - momentum
    others = (damping / 2, min(1.0, 2 * damping)) if momentum else (0.5, 0.12)
    rates = [(lr * factor, momentum) for factor in (0.7, 1.4)]
    return rates + [(lr * other / damping, 1 - other) for other in others]


def check(trial: Trial, seeds: range, *, has_neighbors: bool) -> tuple[float, ...]:
    """Return the last five columns of a cell."""
    own = trial.optimizer.lr, trial.optimizer.momentum
    settings = [own, *list_neighbors(*own)] if has_neighbors else [own]
    outcomes = compare(partial(train, simplify(trial)), settings, seeds, hold=1.3)
    formula, best = outcomes[0], min(outcomes, key=lambda outcome: outcome.median)
    misses = formula.crossings.count(math.inf)
    values = formula.median, misses, formula.median / best.median
    setting = round(best.lr, 5), round(best.momentum, 5)
    return *(round(value, 3) for value in values), *setting


def formula_gains() -> str:
    """Return a sentence on the cells whose neighbors were tried."""
    rows = [x for x in read_rows(FILE) if int(x["ranks"]) in CHALLENGED_RANKS]
    gain = max(float(row["gain"]) for row in rows)
    misses = sum(int(row["misses"]) for row in rows)
    return (
        f"In {len(rows)} cells, four other rates and momenta gained at most {gain:.2f}."
        f" With the formula's, {misses} of {SEEDS * len(rows)} runs missed the target."
    )


TABLES = (formula_gains,)


def main() -> None:
    """Check the cells that the file lacks."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("file", type=Path)
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=list(ROWS))
    parser.add_argument("--ranks", type=int, nargs="+", default=CHALLENGED_RANKS)
    parser.add_argument("--batches", type=int, nargs="+", default=(1, 8))
    parser.add_argument("--seeds", type=int, default=SEEDS)
    parser.add_argument("--no-neighbors", action="store_true")
    arguments = parser.parse_args()
    seeds = range(FIRST_SEED, FIRST_SEED + arguments.seeds)
    with arguments.file.open("a+", encoding="utf-8", newline="") as file:
        file.seek(0)
        done = {tuple(line[:3]) for line in csv.reader(file)}
        writer = csv.writer(file, lineterminator="\n")
        if not done:
            writer.writerow(HEADER)
        for ranks, row, batches in product(
            arguments.ranks, arguments.rows, arguments.batches
        ):
            if (row, str(ranks), str(batches)) not in done:
                trial = build_trial(row, ranks, batches)
                values = check(trial, seeds, has_neighbors=not arguments.no_neighbors)
                writer.writerow((row, ranks, batches, *values))
                file.flush()


if __name__ == "__main__":
    main()

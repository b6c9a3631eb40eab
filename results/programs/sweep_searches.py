"""The searches of the sweep's rates, momenta and budgets.

    python results/programs/sweep_searches.py [--ranks 8 4] [--messages small]

Each search is appended to the table that the package ships, and those in the table are
skipped. Every row of a size gets the same effort: a grid of momenta and rates around
the result of the nearest search, and then the best few settings on more seeds.

The searches hold the rate after its warm-up. The budget is chosen afterwards, so that a
typical run meets the target before the rate decays. Accumulation is simulated as a
larger batch, and 16 bits as half the bytes.
"""

import argparse
import csv
import math
import time
from collections.abc import Iterator, Sequence
from itertools import product
from typing import NamedTuple

import numpy as np
from msgspec import structs
from stacked_runs import Curves, Run, train

from dsgd_bench.arrays import Array
from dsgd_bench.config.rivals import search_table
from dsgd_bench.config.rivals.search_table import FIRST_SEED, Search
from dsgd_bench.config.study import read_study
from dsgd_bench.spec.trial import Trial

SIZES = (8, 4, 2, 1, 16, 32, 64)
MOMENTA = (0.0, 0.5, 0.75, 0.88)
RATE_FACTORS = tuple(1.5**power for power in range(-2, 3))
"""Multiples of the nearest search's effective rate, lr / (1 - momentum)."""

FINALISTS = 4
HOLD_FACTOR = 1.2
"""A simulation ends at this multiple of the best setting's last crossing."""

BUDGET_FACTOR = 1.45
"""The budget, as a multiple of the median epochs to the target."""

GRADIENT_SECONDS, LINK_BYTES_PER_SECOND = 0.004, 10e9 / 8

TRANSFER_RATIOS = {
    "small": search_table.SMALL_RATIO,
    "large": 0.47,
    "slow": 1.88,
    "fast": 0.024,
    "late": search_table.LATE_RATIO,
}
"""Transfer time over gradient time: the digits at 10 Gbit/s, ResNet-50 with 16 bits at
10, 2.5 and 200 Gbit/s, and the delays of shared cores."""

PLAIN = ("allreduce", "sgp", "adpsgd", "odsgd-colocated", "dasgd", "independent")
OVERLAPPED = ("allreduce", "osgp", "adpsgd-shared", "odsgd-colocated", "dasgd")
TIMING_DEPENDENT = ("adpsgd", "adpsgd-shared", "dasgd")
"""The others compute the same models on any network, so one search serves them."""


class Task(NamedTuple):
    """The first columns of a `Search`."""

    kind: str
    ranks: int
    accumulation: int
    transfer_ratio: float


class Outcome(NamedTuple):
    """A setting, and its epochs to the target on each seed."""

    score: float
    lr: float
    momentum: float
    epochs: Array
    gradients: int
    diverged: bool


def list_tasks(ranks: int, messages: str) -> Iterator[Task]:
    """Yield the searches for one size and one of the `TRANSFER_RATIOS`."""
    is_plain = messages in ("small", "late")
    if ranks == 1 and not is_plain:  # one rank has no forms
        return
    forms = product([1], PLAIN) if is_plain else product([1, 2, 4], OVERLAPPED)
    for accumulation, kind in forms:
        ratio = TRANSFER_RATIOS[messages] if kind in TIMING_DEPENDENT else 0.0
        yield Task(kind, ranks, accumulation, ratio)


def build_trial(task: Task, warmup: float, epochs: float) -> Trial:
    """Return the trial that a task simulates; both lengths are in epochs."""
    ratio = task.transfer_ratio or TRANSFER_RATIOS["small"]
    wire_bytes = round(ratio * GRADIENT_SECONDS * LINK_BYTES_PER_SECOND)
    problem, count = search_table.PROBLEM, task.accumulation
    tables = {
        "problem": problem | {"batch": problem["batch"] * count},
        "measure": {"target": search_table.TARGET},
        "study": {"ranks": task.ranks, "budget": {"epochs": epochs}},
        "optimizer": {"schedule": {"warmup": warmup}},
        "compute": {"mode": "emulated", "seconds": GRADIENT_SECONDS * count},
        "network": {"preset": "ethernet-10", "wire_bytes": wire_bytes},
        "algorithm": {"kind": task.kind, **search_table.SETTINGS.get(task.kind, {})},
    }
    return structs.replace(read_study(tables).trials[0], seed=FIRST_SEED)


def compare(
    trial: Trial, settings: Sequence[tuple[float, float]], seeds: range
) -> list[Outcome]:
    """Return the outcomes of (rate, momentum) pairs, the best first.

    The score is the mean of the logarithm of the epochs plus half its standard
    deviation, which prefers stable settings. A miss is charged by its lowest loss.
    """
    groups = [settings]
    if trial.algorithm.kind == "odsgd-colocated":  # see `train`
        groups = [[pair for pair in settings if pair[1] == m] for m in MOMENTA[::-1]]
    earlier_best = math.inf

    def find_best(curves: Curves) -> float:
        slowest = curves.crossings().reshape(-1, len(seeds)).max(axis=1)
        return min(earlier_best, slowest.min())

    outcomes = []
    for group in filter(None, groups):
        runs = [Run(*pair, FIRST_SEED + seed) for pair in group for seed in seeds]
        curves = train(trial, runs, lambda c: c.epochs[-1] > HOLD_FACTOR * find_best(c))
        earlier_best = find_best(curves)
        epochs = curves.crossings().reshape(-1, len(seeds))
        losses = np.reshape(curves.losses, (-1, *epochs.shape))
        excess = np.clip(losses.min(axis=0) / trial.measure.target_loss, 1.1, 100)
        logs = np.log(np.minimum(epochs, curves.epochs[-1] * excess))
        scores = logs.mean(axis=1) + logs.std(axis=1) / 2
        gradients = curves.gradients * len(seeds)
        for i, pair in enumerate(group):
            diverged = not np.isfinite(losses[-1, i]).all()
            outcomes.append(Outcome(scores[i], *pair, epochs[i], gradients, diverged))
    return sorted(outcomes, key=lambda outcome: outcome.score)


def guess(task: Task, done: Sequence[Search]) -> tuple[float, float]:
    """Return an effective rate and a budget, from the nearest search."""

    def distance(other: Search) -> float:
        return (
            10 * (other.kind != task.kind)
            + abs(math.log2(other.ranks / task.ranks))
            + abs(math.log2(other.accumulation / task.accumulation)) * 1.1
            + abs(other.transfer_ratio - task.transfer_ratio) * 3
        )

    if not done:
        return 1.2, 6.0
    near = min(done, key=distance)
    batch = task.ranks * task.accumulation
    growth = batch / (near.ranks * near.accumulation)
    rate_power, budget_power = (0.7, 0.2) if batch <= 8 else (0.3, 0.55)
    effective_rate = near.lr / (1 - near.momentum)
    return effective_rate * growth**rate_power, near.budget * growth**budget_power


def limit_budget(task: Task, done: Sequence[Search]) -> float:
    """Return the most epochs of a row: a hopeless one must not prolong the sweep."""
    for other in done:
        if structs.astuple(other)[:3] == ("allreduce", task.ranks, task.accumulation):
            if task.kind == "independent":
                return 1.2 * other.budget
            if task.kind == "dasgd" and task.transfer_ratio > TRANSFER_RATIOS["fast"]:
                return 3 * other.budget
    return 8.0 * max(2, task.ranks * task.accumulation / 4)


def search(task: Task, done: Sequence[Search]) -> Search:
    """Run one search."""
    grid_seeds, final_seeds = (2, 10) if task.ranks == 8 else (1, 5)
    center, budget = guess(task, done)
    limit = limit_budget(task, done)

    def run(settings: Sequence[tuple[float, float]], seeds: range) -> list[Outcome]:
        warmup = search_table.SCHEDULE.warmup_fraction * min(budget, limit)
        return compare(build_trial(task, warmup, limit), settings, seeds)

    def pair(effective_rate: float, momentum: float) -> tuple[float, float]:
        return float(f"{effective_rate * (1 - momentum):.3g}"), momentum

    def choose_budget(outcome: Outcome) -> float:
        typical = BUDGET_FACTOR * np.median(outcome.epochs)
        return round(float(min(limit, max(typical, 1.1 * outcome.epochs.max()))), 1)

    grid = [pair(center * factor, m) for m in MOMENTA for factor in RATE_FACTORS]
    first = run(grid, range(grid_seeds))
    finalists = [(outcome.lr, outcome.momentum) for outcome in first[:FINALISTS]]
    lr, momentum = finalists[0]
    position = grid.index(finalists[0]) % len(RATE_FACTORS)
    outermost = None
    if position in (0, len(RATE_FACTORS) - 1):  # continue beyond the grid's edge
        factors = RATE_FACTORS[3:] if position else RATE_FACTORS[1::-1]
        finalists[-2:] = [pair(lr / (1 - momentum) * f, momentum) for f in factors]
        outermost = finalists[-1]
    budget = choose_budget(first[0])
    final = run(finalists, range(grid_seeds, grid_seeds + final_seeds))
    best = final[0]
    reached = best.epochs[np.isfinite(best.epochs)]
    return Search(
        *task,
        lr=best.lr,
        momentum=best.momentum,
        budget=choose_budget(best),
        epochs=round(float(np.median(best.epochs)), 2),
        spread=round(float(np.log(reached).std(ddof=1)), 3) if reached.size > 2 else 0,
        at_edge=(best.lr, best.momentum) == outermost,
        candidates=len(grid),
        diverged=sum(outcome.diverged for outcome in first),
        seeds=grid_seeds + final_seeds,
        runs=len(grid) * grid_seeds + FINALISTS * final_seeds,
        gradients=sum(outcome.gradients for outcome in first + final),
    )


def main() -> None:
    """Run the searches that the table lacks."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--ranks", type=int, nargs="+", default=SIZES)
    names = list(TRANSFER_RATIOS)
    parser.add_argument("--messages", nargs="+", choices=names, default=names)
    parser.add_argument("--kinds", nargs="+", default=PLAIN + OVERLAPPED)
    arguments = parser.parse_args()
    for messages, ranks in product(arguments.messages, arguments.ranks):
        for task in list_tasks(ranks, messages):
            search_table.read_searches.cache_clear()  # other processes may add rows
            done = search_table.read_searches()
            is_done = any(structs.astuple(other)[:4] == task for other in done)
            if is_done or task.kind not in arguments.kinds:
                continue
            started = time.process_time()
            row = structs.astuple(search(task, done))
            with search_table.PATH.open("a") as file:
                csv.writer(file, lineterminator="\n").writerow(row)
            print(*row, f"({time.process_time() - started:.0f} s)", flush=True)


if __name__ == "__main__":
    main()

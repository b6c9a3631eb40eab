"""The searches of the sweep's rates, momenta and budgets.

    python results/programs/sweep_searches.py [--ranks 8 4] [--messages small]

It runs the searches that the shipped table lacks, or has for another protocol or update
rule. Every row gets the same `search_grid`, around the result of the nearest search.
Rows that compute the same models share one result.

The searches hold the rate after its warm-up. The chosen setting then runs on new seeds,
which give its epochs, spread and budget. Accumulation is simulated as a larger batch,
16 bits as half the bytes, and all-reduce as one rank with the global batch.
"""

import argparse
import csv
import io
import math
import time
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import product
from typing import NamedTuple

import numpy as np
from grid_search import compare, search_grid
from msgspec import structs

from dsgd_bench import problems
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config.cells.protocols import FIRST_SEED, SHIPPED, SMALL_RATIO, Search
from dsgd_bench.config.study import read_study
from dsgd_bench.config.sweep import Table
from dsgd_bench.io import files
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study.stacked.runs import train

SIZES = (8, 4, 2, 1, 16, 32, 64)
ACCUMULATIONS = (1, 2, 4, 8)

SEEDS = range(FIRST_SEED, FIRST_SEED + 20)
GRID_SEEDS, FINAL_SEEDS, BUDGET_SEEDS = SEEDS[:2], SEEDS[2:8], SEEDS[8:]

HOPELESS_FACTOR, SHORT_FACTOR = 2.0, 1.2
"""Multiples of all-reduce's budget: the control, or DASGD on slow links, is hopeless if
it needs more than the first, and then gets the second."""

GRADIENT_SECONDS, LINK_BYTES_PER_SECOND = 0.004, 10e9 / 8

TRANSFER_RATIOS = {"small": SMALL_RATIO, "large": 0.47, "slow": 1.88, "fast": 0.05}
"""Transfer time over gradient time: the digits at 10 Gbit/s, and ResNet-50 with 16 bits
at 10, 2.5 and about 100 Gbit/s."""

PLAIN = ("allreduce", "sgp", "adpsgd", "odsgd-colocated", "dasgd", "independent")
OVERLAPPED = ("allreduce", "osgp", "adpsgd-shared", "odsgd-colocated", "dasgd")
TIMING_DEPENDENT = ("adpsgd", "adpsgd-shared", "dasgd")
"""The others compute the same models on any network, so one search serves them."""

SLOWDOWNS: tuple[Table, ...] = (
    {"kind": "constant", "ranks": [0], "factor": 10},
    {"kind": "heavy-tailed", "factor": 2, "alpha": 3.0},
)
"""The conditions that the budget of a timing-dependent row must also cover."""


class Task(NamedTuple):
    """The first columns of a `Search`."""

    kind: str
    ranks: int
    accumulation: int
    transfer_ratio: float

    @classmethod
    def of(cls, found: Search) -> "Task":
        """Return the task of a search."""
        return cls(found.kind, found.ranks, found.accumulation, found.transfer_ratio)

    def simplify(self) -> "Task":
        """Return the cheapest task that computes the same models."""
        is_sgd = self.ranks == 1 and self.kind != "odsgd-colocated"
        if self.kind == "allreduce" or is_sgd or (self.kind, self.ranks) == ("sgp", 2):
            return Task("allreduce", 1, self.ranks * self.accumulation, 0.0)
        return self


def list_tasks(ranks: int, messages: str) -> Iterator[Task]:
    """Yield the searches for one size and one of the `TRANSFER_RATIOS`."""
    is_plain = messages == "small"
    if ranks == 1 and not is_plain:  # one rank has no forms
        return
    forms = product([1], PLAIN) if is_plain else product(ACCUMULATIONS, OVERLAPPED)
    for accumulation, kind in forms:
        ratio = TRANSFER_RATIOS[messages] if kind in TIMING_DEPENDENT else 0.0
        yield Task(kind, ranks, accumulation, ratio)


def build_trial(task: Task, budget: float, limit: float, **tables: Table) -> Trial:
    """Return a trial of `limit` epochs, with the warm-up of a `budget` and no decay."""
    ratio = task.transfer_ratio or SMALL_RATIO
    wire_bytes = round(ratio * GRADIENT_SECONDS * LINK_BYTES_PER_SECOND)
    problem, count = tables.pop("problem", SHIPPED.problem), task.accumulation
    warmup = SHIPPED.optimizer["schedule"]["warmup_fraction"] * min(budget, limit)
    optimizer = {"momentum": 0.9, "schedule": {"warmup": warmup}}
    defaults = {
        "problem": problem | {"batch": problem["batch"] * count},
        "measure": SHIPPED.measure,
        "study": {"ranks": task.ranks, "budget": {"epochs": limit}},
        "optimizer": SHIPPED.optimizer | optimizer,
        "compute": {"mode": "emulated", "seconds": GRADIENT_SECONDS * count},
        "network": {"preset": "ethernet-10", "wire_bytes": wire_bytes},
        "algorithm": {"kind": task.kind, **SHIPPED.settings.get(task.kind, {})},
    }
    return structs.replace(read_study(defaults | tables).trials[0], seed=FIRST_SEED)


def guess(task: Task, done: Sequence[Search]) -> tuple[tuple[float, float], float]:
    """Return a rate with its momentum, and a budget, from the nearest search."""

    def distance(other: Search) -> float:
        return (
            10 * (other.kind != task.kind)
            + abs(math.log2(other.ranks / task.ranks))
            + abs(math.log2(other.accumulation / task.accumulation)) * 1.1
            + abs(other.transfer_ratio - task.transfer_ratio) * 3
        )

    if not done:
        return (0.143, 0.88), 2.4
    near = min(done, key=distance)
    batch = task.ranks * task.accumulation
    growth = batch / (near.ranks * near.accumulation)
    rate_power, budget_power = (0.7, 0.2) if batch <= 8 else (0.3, 0.55)
    start = near.lr * growth**rate_power, near.momentum
    return start, near.budget * growth**budget_power


def search(task: Task, done: Sequence[Search]) -> Search:
    """Run one search; all-reduce with the same global batch must be `done`."""
    start, budget = guess(task, done)
    limit = short = 4 * budget
    task = task.simplify()
    is_slow = task.kind == "dasgd" and task.transfer_ratio > TRANSFER_RATIOS["fast"]
    if task.kind == "independent" or is_slow:
        baseline = find_equal(task._replace(kind="allreduce"), done)[0].budget
        limit, short = HOPELESS_FACTOR * baseline, SHORT_FACTOR * baseline
    trial = build_trial(task, budget, limit)
    result = search_grid(partial(train, trial), start, GRID_SEEDS, FINAL_SEEDS)
    best, checks = result.best, []
    budget = best.budget
    if budget < math.inf:
        slowdowns = SLOWDOWNS if task.transfer_ratio == SMALL_RATIO else ()
        for slowdown in ({"kind": "none"}, *slowdowns):
            check = build_trial(task, budget, 2 * budget, slowdown=slowdown)
            setting = best.lr, best.momentum
            checks += compare(partial(train, check), [setting], BUDGET_SEEDS)
            print(" ", slowdown["kind"], np.sort(checks[-1].crossings).round(2))
        best, budget = checks[0], min(max(check.budget for check in checks), 2 * budget)
    if task.kind == "independent":
        budget = min(budget, limit)
    curves = [curve for outcome in result.outcomes + checks for curve in outcome.curves]
    samples = (
        sum(curve.epochs[-1] for curve in curves) * problems.make_for(trial).samples
    )
    return Search(
        *task,
        lr=best.lr,
        momentum=best.momentum,
        budget=round(budget if checks else short, 1),
        epochs=round(best.median, 2),
        spread=round(best.spread, 3) if checks else 0.0,
        at_edge=result.at_edge,
        candidates=len(result.outcomes),
        diverged=sum(outcome.curves[0].has_diverged for outcome in result.outcomes),
        seeds=len(SEEDS if checks else best.curves),
        runs=len(curves),
        gradients=round(samples / SHIPPED.problem["batch"]),
        protocol=SHIPPED.fingerprint,
    )


def find_equal(task: Task, done: Sequence[Search]) -> list[Search]:
    """Return the searches that compute the same models as a task."""
    return [found for found in done if Task.of(found).simplify() == task.simplify()]


def is_current(found: Search) -> bool:
    """Return whether a search ran with today's protocol and update rule."""
    return (found.protocol, found.rule) == (
        SHIPPED.fingerprint,
        ALGORITHMS[found.kind].rule,
    )


def write_table(searches: Sequence[Search]) -> None:
    """Replace the shipped table."""
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    writer.writerows([Search.__struct_fields__, *map(structs.astuple, searches)])
    files.write_text(SHIPPED.path, text.getvalue())


def main() -> None:
    """Run the searches that are missing or stale."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--ranks", type=int, nargs="+", default=SIZES)
    names, kinds = list(TRANSFER_RATIOS), sorted({*PLAIN, *OVERLAPPED})
    parser.add_argument("--messages", nargs="+", choices=names, default=names)
    parser.add_argument("--kinds", nargs="+", choices=kinds, default=kinds)
    arguments = parser.parse_args()
    table = {Task.of(found): found for found in SHIPPED.read_searches()}
    for messages, ranks in product(arguments.messages, arguments.ranks):
        for task in list_tasks(ranks, messages):
            done = list(filter(is_current, table.values()))
            if table.get(task) in done or task.kind not in arguments.kinds:
                continue
            started = time.process_time()
            equal = find_equal(task, done)
            found = equal[0] if equal else search(task, done)
            rule = ALGORITHMS[task.kind].rule
            table[task] = structs.replace(found, **task._asdict(), rule=rule)
            write_table(list(table.values()))
            seconds = time.process_time() - started
            print(*structs.astuple(table[task]), f"({seconds:.0f} s)", flush=True)


if __name__ == "__main__":
    main()

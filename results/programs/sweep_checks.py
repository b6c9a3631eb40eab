"""Checks of the sweep's protocol on 8 simulated ranks, with seeds that no search used.

    python results/programs/sweep_checks.py FOLDER

It measures the spread between seeds in every cell, the leads in `VARIANTS` of the
sweep, and two challengers of every algorithm. FOLDER keeps the simulations of
`stacked_times`, so the program resumes.

The first challenger is the best of 60 combinations of schedule, momentum and rate on
three seeds. The second one may also take 0.5 or 1.5 times the micro-batch, which
changes how many independent delays a step averages. Both then run on 20 other seeds.
"""

import argparse
import csv
import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import product
from pathlib import Path
from typing import Any

import numpy as np
from msgspec.structs import replace
from result_files import DATA, Row, markdown, read_rows
from stacked_times import Simulations, is_all_reduce, plan_trials

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config import naming, networks, read_study
from dsgd_bench.config.cluster import DEFAULT_CLUSTER
from dsgd_bench.spec.trial import (
    BudgetSpec,
    ScheduleSpec,
    ShardsSpec,
    Trial,
)
from dsgd_bench.study.message_fit import fit_to_model
from dsgd_bench.study.stacked.problem import RunSettings

FILE = "reference/sweep-checks.csv"
CHOOSING_SEEDS, CHECKING_SEEDS = range(500, 503), range(1000, 1020)

DELAYS, LARGE = "random delays", "slow links"
SHIPPED = "the sweep"

CHALLENGERS = {"other settings": (1,), "and micro-batch": (0.5, 1, 1.5)}
"""The multiples of the shipped micro-batch from which each challenger chooses."""

VARIANTS = {
    SHIPPED: [],
    "window 0.03": ["measure.average_window=0.03"],
    "window 0.25": ["measure.average_window=0.25"],
    "target 0.05": ["measure.target.loss=0.05"],
    "Fashion-MNIST": ["problem.data=fashion-mnist", "forms.contenders=false"],
    "skewed shards, alpha 1": [],
    "skewed shards, alpha 0.1": [],
}
"""The overrides of each variant, which gets the shipped rates or those of a pilot."""

SKEWED_BUDGET_FACTOR = 3
"""Skewed shards keep the sweep's target and rates, with longer budgets."""

SCHEDULES = (
    (ScheduleSpec("wsd", warmup_fraction=0.1), 1.0),
    (ScheduleSpec("wsd", warmup_fraction=0.02), 1.0),
    (ScheduleSpec("wsd", warmup_fraction=0.3), 1.0),
    (ScheduleSpec("linear", warmup_fraction=0.1), 0.85),
    (ScheduleSpec("cosine", warmup_fraction=0.1), 1.1),
)
"""The challengers' schedules, each with its multiple of the shipped budget."""


def measure(variant: str, trial: Trial, simulations: Simulations) -> dict[str, Any]:
    """Return the row of the data file for a trial, on the `CHECKING_SEEDS`."""
    optimizer, schedule = trial.optimizer, trial.optimizer.schedule
    runs = [
        RunSettings(optimizer.lr, optimizer.momentum, seed) for seed in CHECKING_SEEDS
    ]
    seconds = simulations.time_runs(trial, runs)
    reached = np.log(seconds[np.isfinite(seconds)])
    row = {
        "variant": variant,
        "condition": name_condition(trial),
        "kind": trial.algorithm.kind,
        "batch": trial.mean_step_batch,
        "lr": optimizer.lr,
        "momentum": optimizer.momentum,
        "schedule": f"{schedule.kind} {schedule.warmup_fraction}",
        "seconds": round(float(np.median(seconds)), 3),
        "spread": round(float(reached.std(ddof=1)), 3) if reached.size > 2 else "",
        "missed": len(runs) - reached.size,
    }
    print(*row.values(), flush=True)
    return row


def name_condition(trial: Trial) -> str:
    """Return the column of a trial."""
    if trial.compute.parameters:
        return LARGE
    is_random = trial.slowdown.kind == "heavy-tailed"
    return DELAYS if is_random else naming.slowdown_label(trial)


def list_trials(variant: str, folder: Path) -> Iterator[Trial]:
    """Yield the sweep's trials; of another variant, those that can decide a lead."""
    changes = ["study.ranks=8", "large_messages.throttled=true", *VARIANTS[variant]]
    study = fit_to_model(read_study("sweep", changes), DEFAULT_CLUSTER)
    for trial in plan_trials(networks.with_simulated_network(study), folder):
        facts, condition = ALGORITHMS[trial.algorithm.kind], name_condition(trial)
        if facts.control or (facts.loses_messages and condition == LARGE):
            continue  # they get only a lower bound
        if variant != SHIPPED and condition not in (DELAYS, LARGE):
            continue
        if variant.startswith("skewed"):
            shards = ShardsSpec("dirichlet", float(variant.rsplit(maxsplit=1)[-1]))
            problem = replace(trial.problem, shards=shards)
            yield scale_budget(replace(trial, problem=problem), SKEWED_BUDGET_FACTOR)
        else:
            yield trial


def scale_budget(trial: Trial, factor: float) -> Trial:
    """Return a trial with a multiple of its epochs."""
    return replace(trial, budget=BudgetSpec(epochs=factor * (trial.budget.epochs or 0)))


def challenge(
    trial: Trial, growths: Sequence[float], simulations: Simulations
) -> Trial:
    """Return a trial with the best micro-batch, schedule, momentum and rate."""
    effective_rate = trial.optimizer.lr / (1 - trial.optimizer.momentum)
    tried = []
    for growth, (schedule, length) in product(growths, SCHEDULES):
        rival = replace(
            scale_budget(trial, length * max(1, growth) ** 0.5),
            problem=replace(trial.problem, batch=round(growth * trial.problem.batch)),
            optimizer=replace(trial.optimizer, schedule=schedule),
            compute=replace(trial.compute, seconds=growth * trial.compute.seconds),
        )
        settings = [
            (round(effective_rate * growth**0.5 * factor * (1 - momentum), 4), momentum)
            for momentum, factor in product((0.8, 0.88, 0.93), (0.7, 1, 1.4, 2))
        ]
        runs = [
            RunSettings(*pair, seed) for pair in settings for seed in CHOOSING_SEEDS
        ]
        means = simulations.time_runs(rival, runs).reshape(len(settings), -1).mean(1)
        lr, momentum = settings[means.argmin()]
        optimizer = replace(rival.optimizer, lr=lr, momentum=momentum)
        tried.append((means.min(), replace(rival, optimizer=optimizer)))
    return min(tried, key=lambda entry: entry[0])[1]


def find_fastest(variant: str, condition: str, *, all_reduce: bool) -> Row:
    """Return the data file's best all-reduce, or its best other algorithm."""
    rows = [
        row
        for row in read_rows(FILE)
        if (row["variant"], row["condition"]) == (variant, condition)
        and is_all_reduce(row["kind"]) == all_reduce
    ]
    return min(rows, key=lambda row: float(row["seconds"]))


def sweep_leads() -> str:
    """Return the lead of the best other algorithm over the best all-reduce."""
    lines = []
    for variant in VARIANTS:
        line = [variant]
        for condition in (DELAYS, LARGE):
            baseline = find_fastest(variant, condition, all_reduce=True)
            other = find_fastest(variant, condition, all_reduce=False)
            lead = float(baseline["seconds"]) / float(other["seconds"])
            name = ALGORITHMS[other["kind"]].display_name
            line.append(f"{lead:.2f} ({name})" if lead else "all others missed")
        lines.append(line)
    return markdown(["speedup over the best all-reduce", DELAYS, LARGE], lines)


def sweep_challengers() -> str:
    """Return the time of each algorithm's best form, and its challengers' gains."""
    fastest: dict[tuple[str, str], dict[str, float]] = defaultdict(dict)
    for row in read_rows(FILE):
        times = fastest[row["condition"], row["kind"]]
        seconds = min(float(row["seconds"]), times.get(row["variant"], math.inf))
        times[row["variant"]] = seconds
    lines = []
    for (condition, kind), times in sorted(fastest.items(), key=_order_rows):
        if times.keys() >= CHALLENGERS.keys():
            gains = (f"{times[SHIPPED] / times[name]:.2f}" for name in CHALLENGERS)
            name = ALGORITHMS[kind].display_name
            lines.append([condition, name, f"{times[SHIPPED]:.2f} s", *gains])
    first, second = CHALLENGERS
    header = "condition", "algorithm", "shipped", f"gain with {first}", second
    return markdown(header, lines)


def _order_rows(item: tuple[tuple[str, str], object]) -> tuple[bool, bool, str]:
    (condition, kind), _ = item
    return condition != DELAYS, not is_all_reduce(kind), kind


def dasgd_challenger() -> str:
    """Return a sentence on the two settings of DASGD that ran on MPI."""
    (shipped,), (challenger,) = (
        read_rows(f"reference/dasgd-{name}.csv") for name in ("shipped", "challenger")
    )
    column = "sustained_time_to_target [s]"
    slow, fast = float(shipped[column]), float(challenger[column])
    return (
        f"Over {shipped['runs']} seeds on two shared cores, its median time falls from "
        f"{slow:.2f} s to {fast:.2f} s, **a gain of {slow / fast:.2f}.**"
    )


def sweep_spread() -> str:
    """Return a sentence on the spread between seeds, and on the misses."""
    rows = [row for row in read_rows(FILE) if row["variant"] == SHIPPED]
    spreads = [float(row["spread"]) for row in rows]
    missed = sum(int(row["missed"]) for row in rows)
    return (
        f"The standard deviation of the log time is {np.median(spreads):.3f} in the "
        f"median of {len(rows)} cells, and at most {max(spreads):.3f}. Of their "
        f"{len(rows) * len(CHECKING_SEEDS)} runs, {missed} missed the target."
    )


TABLES = (dasgd_challenger, sweep_challengers, sweep_leads, sweep_spread)


def main() -> None:
    """Run the checks, and write the data file."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("folder", type=Path)
    folder = parser.parse_args().folder
    simulations, rows, forms = Simulations(folder), [], defaultdict(list)
    for variant in VARIANTS:
        for trial in sorted(list_trials(variant, folder), key=name_condition):
            rows.append(measure(variant, trial, simulations))
            condition = name_condition(trial)
            if variant == SHIPPED and condition in (DELAYS, LARGE):
                timed = rows[-1]["seconds"], trial
                forms[condition, trial.algorithm.kind].append(timed)
    for timed_forms, (name, growths) in product(forms.values(), CHALLENGERS.items()):
        _, best = min(timed_forms, key=lambda entry: entry[0])
        rows.append(measure(name, challenge(best, growths, simulations), simulations))
    with (DATA / FILE).open("w", encoding="utf-8") as file:
        writer = csv.DictWriter(file, rows[0], lineterminator="\n")
        writer.writeheader()
        writer.writerows(rows)


if __name__ == "__main__":
    main()

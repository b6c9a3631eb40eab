"""Check the speedups that `recommend` predicts against training to equal loss.

Run as a script, it trains the reference workload in the simulator, under two conditions
that the reference table does not contain, and resumes from build/end-to-end.json.

A gradient takes 20 ms. Each algorithm's budget was raised until its mean final loss on
two seeds was that of overlapped all-reduce after 1,500 steps. Each learning rate
started at the table's value, and was halved for as long as that improved the loss on a
third seed. A sample factor assumes such tuning: on slow links, DASGD needs a quarter of
the learning rate that suits a fast network.
"""

import csv
import json
import math
import statistics
import tomllib
from typing import Any

import sample_factors
from result_files import DATA, ROOT, read_rows

from dsgd_bench import problems
from dsgd_bench.analysis.stats.medians import Interval
from dsgd_bench.study import simulation
from dsgd_bench.study.loader import read_study
from dsgd_bench.tools.recommender.conditions import Conditions
from dsgd_bench.tools.recommender.prediction.candidates import AlgorithmChoice
from dsgd_bench.tools.recommender.prediction.cluster import Cluster
from dsgd_bench.tools.recommender.prediction.layout import WorkerLayout
from dsgd_bench.tools.recommender.prediction.plan import Plan, PlanMethod
from dsgd_bench.tools.recommender.prediction.run_length import RankBatch
from dsgd_bench.tools.recommender.prediction.search import PlanSearch
from dsgd_bench.tools.recommender.prediction.step_time import Timer
from dsgd_bench.tools.sample_factors import workload
from dsgd_bench.tools.sample_factors.evidence import Evidence
from dsgd_bench.tools.sample_factors.final_evaluation import FinalEvaluation
from dsgd_bench.trace import merging

CACHE = ROOT / "build" / "end-to-end.json"
FILE = "reference/end-to-end.csv"

STEPS, GLOBAL_BATCH, PARAMETERS, GRADIENT_SECONDS = 1500, 32, 33_594, 0.02
SEARCH_SEED, SEEDS = 99, (100, 101)

CONDITIONS: dict[str, dict[str, Any]] = {
    "4 ranks, 50 Mbit/s": {"ranks": 4, "bandwidth": 5e7, "slow": 1},
    "16 ranks, one 3 times slower": {"ranks": 16, "bandwidth": 1e10, "slow": 3},
}

ALGORITHMS: dict[str, tuple[str, dict[str, Any]]] = {
    "allreduce-bucketed": ("allreduce", {"buckets": 8}),
    "adpsgd": ("adpsgd", {}),
    "dasgd": ("dasgd", {}),
    "sgp": ("sgp", {}),
    "odsgd": ("odsgd, warmup 0", {"warmup": 0}),
    "diloco": (
        "diloco, every 30",
        {"every": 30, "outer_lr": 1.0, "outer_momentum": 0.5},
    ),
}
"""The label of each algorithm in the reference table, and its settings there.

The baseline has the same global batch as there, so its rate needs no search.
"""

BASELINE, *RIVALS = ALGORITHMS


def predict(condition: str, kind: str) -> Interval | None:
    """Return the predicted speedup of one algorithm, on the ranks and batch trained."""
    conditions = Conditions(
        **CONDITIONS[condition],
        profile="ethernet-10",
        bytes=4 * PARAMETERS,
        gradient_time=GRADIENT_SECONDS,
    )
    cluster, layout = Cluster(conditions), WorkerLayout(conditions.ranks)
    search = PlanSearch(cluster, Evidence(), Timer())
    baseline, rival = (
        search.predict(
            Plan(PlanMethod(candidate, layout, cluster.model), RankBatch(1024, 8, 1))
        )
        for candidate in (
            AlgorithmChoice(k, ALGORITHMS[k][1]) for k in (BASELINE, kind)
        )
    )
    return rival.speedup(baseline)


def train(
    condition: str, kind: str, lr: float, steps: int, seed: int
) -> tuple[float, float]:
    """Return the final validation loss and the simulated time of one run."""
    machine, settings = CONDITIONS[condition], ALGORITHMS[kind][1]
    reference = tomllib.loads(
        (ROOT / "configs/experiments/reference.toml").read_text("utf-8")
    )
    ranks = machine["ranks"]
    tables = {
        "study": {"ranks": ranks, "budget": {"steps": steps}, "seed": seed},
        "problem": reference["problem"] | {"batch": GLOBAL_BATCH // ranks},
        "optimizer": reference["optimizer"] | {"lr": lr},
        "algorithm": {"kind": kind} | settings,
        "compute": reference["compute"]
        | {"seconds": GRADIENT_SECONDS, "variation": 0.05},
        "network": {
            "preset": "ethernet-10",
            "inter_node": {"bandwidth": machine["bandwidth"]},
        },
        "slowdown": {"kind": "constant", "ranks": [0], "factor": machine["slow"]},
    }
    (trial,) = read_study(tables, {}).trials
    trial = workload.for_final_loss(trial, workload.inspect_workload(trial))
    problem = problems.make(trial.problem, seed)
    live = FinalEvaluation(trial, problem, lambda _: False)
    trace = merging.assemble(simulation.simulate_in_memory(trial, problem, live))
    return trace["validation_loss_of_mean"][-1].item(), trace["moment_time"][-1].item()


def cached_run(*run: Any) -> tuple[float, float]:
    """Return the result of `train`, from `CACHE` if it is there."""
    cache = json.loads(CACHE.read_text("utf-8")) if CACHE.exists() else {}
    if (key := repr(run)) not in cache:
        cache[key] = train(*run)
        CACHE.parent.mkdir(exist_ok=True)
        CACHE.write_text(json.dumps(cache), "utf-8")
        print(key, cache[key], flush=True)
    loss, seconds = cache[key]
    return loss, seconds


def table_rate(label: str) -> float:
    """Return the learning rate that the reference table chose for 8 equal workers."""
    wanted = label, str(sample_factors.MAIN_WORKERS), "none"
    return next(
        float(row["lr"])
        for row in sample_factors.read_rows()
        if (row["label"], row["workers"], row["slowdown"]) == wanted
    )


def tuned_rate(condition: str, kind: str) -> float:
    """Halve the table's learning rate while that lowers the loss on another seed."""

    def loss(lr: float) -> float:
        return cached_run(condition, kind, lr, STEPS, SEARCH_SEED)[0]

    lr = table_rate(ALGORITHMS[kind][0])
    while kind != BASELINE and loss(lr / 2) < loss(lr):
        lr /= 2
    return lr


def mean_run(condition: str, kind: str, rung: int) -> tuple[float, float]:
    """Return the mean loss and time over `SEEDS`, at a budget of √2^rung `STEPS`."""
    lr, steps = tuned_rate(condition, kind), round(STEPS * 2 ** (rung / 2))
    runs = [cached_run(condition, kind, lr, steps, seed) for seed in SEEDS]
    loss, seconds = map(statistics.fmean, zip(*runs, strict=True))
    return loss, seconds


def seconds_to_loss(condition: str, kind: str, target: float) -> float:
    """Return the time of the run whose schedule ends at `target`; inf beyond 8 times.

    It is interpolated between the two budgets whose final losses enclose `target`.
    """
    rung = 1
    direction = 1 if mean_run(condition, kind, rung)[0] > target else -1
    while rung < 6:
        (loss, seconds), (other_loss, other_seconds) = (
            mean_run(condition, kind, each) for each in (rung, rung + direction)
        )
        if (loss > target) != (other_loss > target):
            share = (loss - target) / (loss - other_loss)
            return seconds * math.pow(other_seconds / seconds, share)
        rung += direction
    return math.inf


def measure() -> None:
    """Store the predicted speedups, and those to the final loss of AllReduce-SGD."""
    rows = [["condition", "algorithm", "predicted", "low", "high", "trained"]]
    for condition in CONDITIONS:
        target, seconds = mean_run(condition, BASELINE, 0)
        for kind in RIVALS:
            predicted = predict(condition, kind) or (math.nan,) * 3
            trained = seconds / seconds_to_loss(condition, kind, target)
            rows.append([condition, kind, *(f"{x:.4g}" for x in (*predicted, trained))])
    with (DATA / FILE).open("w", encoding="utf-8", newline="") as file:
        csv.writer(file, lineterminator="\n").writerows(rows)


def end_to_end_summary() -> str:
    """Return how many trained speedups were predicted, and name the others."""
    rows, misses = read_rows(FILE), []
    for row in rows:
        condition, kind, *numbers = row.values()
        _, low, high, trained = map(float, numbers)
        if not low <= trained <= high:
            misses.append(f"That of `{kind}` on {condition}, is outside.")
    inside = f"{len(rows) - len(misses)} of {len(rows)} speedups over all-reduce"
    return " ".join([f"{inside} are inside their predicted intervals.", *misses])


TABLES = (end_to_end_summary,)

if __name__ == "__main__":
    measure()

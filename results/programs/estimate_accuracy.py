"""The accuracy of the speedups that the sweep estimates from simulated seeds.

    python results/programs/estimate_accuracy.py FOLDER [DRAWS]

It simulates the sweep's random delays and slow links on 8 ranks, and keeps the rows and
the seeds of that answer's estimate. Those rows then run on DRAWS further seeds, each
with its own delays and step times. A draw also trains its share of 100 other seeds in
one stack. Each of these seeds counts as one user's run, and gets the package's verdict.
The long-run value is the geometric mean over all of them. FOLDER keeps all, so it
resumes. A draw takes about 20 s of CPU time, and the stacks 2 min in total.
"""

import json
import os
import sys
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from math import exp, log
from pathlib import Path
from statistics import fmean

from msgspec import structs
from threadpoolctl import threadpool_limits

import dsgd_bench as db
from dsgd_bench.analysis.aggregation import group_runs
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.analysis.decision.estimate import list_candidates
from dsgd_bench.analysis.decision.result import Result
from dsgd_bench.analysis.metrics.run_record import RunMetrics, TargetMetrics
from dsgd_bench.analysis.metrics.step_time import measure_throughput_error
from dsgd_bench.api.simulated_seeds import SEEDS_VARIABLE
from dsgd_bench.config import networks
from dsgd_bench.config.identity import trial_id
from dsgd_bench.report import read_report
from dsgd_bench.report.answer.verdict import decide
from dsgd_bench.study.stacked import seeds as stacked_seeds
from dsgd_bench.trace.reader import open_trace

CHANGES = (
    *("study.ranks=8", "large_messages.throttled=true"),
    "axes.slowdowns=['delays','large-messages']",
)

RUNS, FIRST_SEED, TOLERANCE = 100, 1000, 1.15

Runs = dict[str, list[list[RunMetrics]]]
"""For each condition and each seed, one run of every row."""


def simulate_runs(folder: Path, draws: int) -> Runs:
    """Return the runs on all seeds, each with the estimate's own simulated seeds."""
    study = networks.with_simulated_network(db.read_study("sweep", CHANGES))
    db.simulate(study, results=folder)
    (first,) = read_report(folder / "sweep").studies
    rows = {
        config.trial.config_id: (column.phrase, record)
        for column in first.columns
        for config in list_candidates(column.verdict.configs)
        if (record := config.group.first.seed_record)
    }
    ids = {x.trial.id for x in first.rows if x.trial.config_id in rows}
    trials = [trial for trial in study.trials if trial_id(trial) in ids]

    os.environ[SEEDS_VARIABLE] = "0"
    runs: Runs = defaultdict(lambda: [[] for _ in range(RUNS)])
    for draw in range(draws):
        results, indices = folder / f"draw-{draw}", range(draw, RUNS, draws)
        seeded = tuple(structs.replace(trial, seed=1 + draw) for trial in trials)
        db.simulate(structs.replace(study, trials=seeded, tables={}), results=results)
        (drawn,) = read_report(results / "sweep").studies
        for run in drawn.rows:
            condition, record = rows[run.trial.config_id]
            path = drawn.traces[run.trial.id]
            error = measure_throughput_error(open_trace(path))
            record = structs.replace(record, throughput_error=error)
            for index, epochs in zip(indices, train(path, run, indices), strict=True):
                seeded_run = replace(with_epochs(run, epochs), seed_record=record)
                runs[condition][index].append(seeded_run)
    return runs


def train(path: Path, run: RunMetrics, indices: range) -> list[float]:
    """Return the epochs of some seeds with the delays of a trace, which are stored."""
    stored = path.parents[2] / f"{run.trial.id}-of-{indices.step}.json"
    if not stored.exists():
        trial = stacked_seeds.build_trial(open_trace(path).trial, run)
        record = stacked_seeds.simulate_seeds(trial, [FIRST_SEED + x for x in indices])
        stored.write_text(json.dumps(record.epochs), encoding="utf-8")
    epochs: list[float] = json.loads(stored.read_text(encoding="utf-8"))
    return epochs


def require(seconds: float | None) -> float:
    """Return a time that every finished run of the check has."""
    if seconds is None:
        raise SystemExit("a run lacks its time per epoch or its time to the target")
    return seconds


def with_epochs(run: RunMetrics, epochs: float) -> RunMetrics:
    """Return a run with its own step times, but another seed's epochs to the target."""
    target = run.target
    averaging = max(0.0, (target.seconds or 0.0) - (target.free_average or 0.0))
    training = epochs * require(run.times.per_epoch)
    target = TargetMetrics(training + averaging, epochs, free_average=training)
    return replace(run, status="reached", target=target)


def scale_times(run: RunMetrics, factor: float) -> RunMetrics:
    """Return a run that takes `factor` times as long."""
    seconds, training = require(run.target.seconds), require(run.target.free_average)
    return replace(
        run,
        target=replace(
            run.target, seconds=factor * seconds, free_average=factor * training
        ),
        times=replace(run.times, per_epoch=factor * require(run.times.per_epoch)),
    )


def estimate_all(seeds: Sequence[Sequence[RunMetrics]]) -> Iterator[Result]:
    """Yield the estimate of each seed's runs, unless it is withheld."""
    for runs in seeds:
        (verdict,) = decide(compare_configs(group_runs(runs)))
        if isinstance(verdict.estimate, Result):
            yield verdict.estimate


def describe_accuracy(seeds: Sequence[Sequence[RunMetrics]]) -> str:
    """Return the counts for one condition; a withheld estimate is not accurate."""
    logs = defaultdict(list)
    for runs in seeds:
        for run in runs:
            logs[run.trial.label].append(log(require(run.target.seconds)))
    means = {label: exp(fmean(values)) for label, values in logs.items()}
    forms = {run.trial.label for run in seeds[0] if run.trial.is_all_reduce}
    baseline = min(means[label] for label in forms)
    speedups = {x: baseline / mean for x, mean in means.items() if x not in forms}

    estimates = list(estimate_all(seeds))
    accurate = covered = 0
    for estimate in estimates:
        if not (estimate.rival and estimate.interval):
            continue
        truth, (low, high) = speedups[estimate.rival.trial.label], estimate.interval
        accurate += abs(log(require(estimate.speedup) / truth)) <= log(TOLERANCE)
        covered += low <= truth <= high
    equal = [
        [scale_times(run, speedups.get(run.trial.label, 1.0)) for run in runs]
        for runs in seeds
    ]
    false_claims = sum(estimate.rival_wins for estimate in estimate_all(equal))
    return (
        f"long-run speedup {max(speedups.values()):.2f}; of {len(seeds)} runs,"
        f" {len(estimates)} have an estimate, {accurate} within {TOLERANCE} and"
        f" {covered} in their interval; {false_claims} false claims among equal rows"
    )


if __name__ == "__main__":
    count = int(sys.argv[2]) if len(sys.argv) > 2 else RUNS
    with threadpool_limits(1):
        for name, runs_of_seeds in simulate_runs(Path(sys.argv[1]), count).items():
            print(f"{name}: {describe_accuracy(runs_of_seeds)}")

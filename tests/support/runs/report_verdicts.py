"""Runs with given times to target, for the tests of verdicts."""

import json
from dataclasses import replace
from math import exp

from dsgd_bench.analysis.aggregation import group_runs, trial_info
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.analysis.decision.confirmation import NEW_SEEDS
from dsgd_bench.analysis.metrics.run_record import (
    SPANS,
    QualityMetrics,
    RunMetrics,
    TargetMetrics,
    TimingMetrics,
)
from dsgd_bench.report.answer import verdict
from dsgd_bench.spec.cell import CellSpec
from dsgd_bench.spec.trial import BudgetSpec
from dsgd_bench.trace.command_record import ConfirmationRecord, StoredConfirmations
from dsgd_bench.trace.seed_record import SeedRecord
from tests.support.runs import synthetic


def make_runs(kind, *times, factor=1.0, target=0.5, epochs=1.0, spans=None, **fields):
    """Return one run per time: seconds to the target, a miss, or a failed status."""
    runs = []
    for repeat, time in enumerate(times):
        trial = synthetic.make_trial(kind, factor=factor, repeat=repeat, target=target)
        if time == "crashed":
            runs.append(RunMetrics(trial_info(trial, "toy"), time, "", "mpi"))
            continue
        reached = isinstance(time, float) and target is not None
        status = "diverged" if time == "diverged" else "exhausted"
        seconds = dict.fromkeys(SPANS, 0.0) | (spans or {"compute": 1.0})
        runs.append(
            RunMetrics(
                trial_info(trial, "toy"),
                "reached" if reached else status,
                "",
                "mpi",
                target=TargetMetrics(time, epochs, **fields)
                if reached
                else TargetMetrics(),
                times=TimingMetrics(
                    per_epoch=time / epochs if isinstance(time, float) else 1.0,
                    seconds=seconds,
                    waited_for=0,
                ),
                quality=QualityMetrics(loss=0.6, curve=((0.0, 2.0), (50.0, 0.6))),
            )
        )
    return runs


def race_runs(kind, role, *times, is_plain_ddp=False, rate="race"):
    """Return `make_runs` as a row of a sweep's race; a budget allows 50 s."""
    runs = []
    for run in make_runs(kind, *times):
        trial = replace(
            run.trial,
            factors={**run.trial.factors, "protocol": 2},
            cell=CellSpec(row=kind, role=role, is_plain_ddp=is_plain_ddp),
            origins={"rate": rate, "budget": "race"},
            budget=BudgetSpec(epochs=50.0),
        )
        runs.append(replace(run, trial=trial))
    return runs


def with_seeds(runs, mean_epochs=1.0, **fields):
    """Return the runs as a sweep's, with 32 simulated seeds of a deviation of 10 %."""
    epochs = (mean_epochs * exp(0.1), mean_epochs * exp(-0.1)) * 16
    return [
        replace(
            run,
            trial=replace(run.trial, factors={**run.trial.factors, "protocol": 2}),
            seed_record=SeedRecord(epochs, **fields),
        )
        for run in runs
    ]


def store_confirmation(leader, baseline, forms=()):
    """Return the record of a confirmation after one run, given the rows' kinds."""

    def list_ids(kind):
        return tuple(run.trial.id for run in make_runs(kind, *[1.0] * (1 + NEW_SEEDS)))

    new = make_runs(leader, *[1.0] * (1 + NEW_SEEDS))[1:]
    runs = tuple((run.trial.repeat, run.trial.seed) for run in new)
    known = tuple(list_ids(kind)[0] for kind in forms)
    record = ConfirmationRecord(list_ids(leader), list_ids(baseline), runs, known)
    return StoredConfirmations([record])


def decide(*groups, invalid=(), stored=None):
    runs = [run for group in groups for run in group]
    return verdict.decide(compare_configs(group_runs(runs)), invalid, stored=stored)


def single_verdict(*groups, **options):
    (result,) = decide(*groups, **options)
    json.dumps(result.record(), allow_nan=False)
    return result

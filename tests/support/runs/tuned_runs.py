"""Runs of tuned studies that consist only of their settings and a time to target."""

from msgspec import structs

from dsgd_bench.analysis.aggregation import trial_info
from dsgd_bench.analysis.metrics.run_record import (
    RunMetrics,
    TargetMetrics,
    TimingMetrics,
)
from dsgd_bench.report.collect import CollectedTrials
from dsgd_bench.report.study import StudyReport
from dsgd_bench.spec.trial import OptimizerSpec
from dsgd_bench.spec.tuning import LrPoint, SearchRecord
from tests.support.paths import ROOT
from tests.support.runs import synthetic


def search_record(chosen, seconds=1.0, **changes):
    """Return a search whose best learning rate and its double are within 10 %."""
    lr = chosen["optimizer.lr"]
    record = SearchRecord(
        fingerprint="",
        backend="simulator",
        chosen=chosen,
        default=chosen | {"optimizer.lr": 0.05},
        trials=12,
        diverged=1,
        runs=30,
        steps=9000,
        first_seed=1000,
        seeds=6,
        tuned_seconds=seconds,
        default_seconds=2 * seconds,
        crossing="sustained",
        curve=(
            LrPoint(lr / 8, "missed", 0.0),
            LrPoint(lr / 2, "stopped", 1.5 * seconds),
            LrPoint(lr, "reached", seconds),
            LrPoint(2 * lr, "reached", 1.05 * seconds),
            LrPoint(4 * lr, "diverged", 0.0),
        ),
    )
    return structs.replace(record, **changes)


def runs(kind, seconds, *, lr, factor=1.0, settings=None, tuned=True, **search):
    """Return eight runs; if `tuned`, a search chose `lr` and `settings`."""
    own = {f"algorithm.{name}": value for name, value in (settings or {}).items()}
    record = search_record({"optimizer.lr": lr, **own}, seconds, **search)
    repeats = []
    for repeat in range(8):
        trial = structs.replace(
            synthetic.make_trial(kind, factor=factor, repeat=repeat, settings=settings),
            optimizer=OptimizerSpec(lr=lr),
            tuning=record if tuned else None,
        )
        time = seconds * (1 + repeat / 100)
        repeats.append(
            RunMetrics(
                trial_info(trial, "toy"),
                "reached",
                "",
                target=TargetMetrics(time, epochs=time, resolution=0.0),
                times=TimingMetrics(per_epoch=time),
            )
        )
    return repeats


def study_of(*groups):
    all_runs = [run for group in groups for run in group]
    return StudyReport.of(CollectedTrials(ROOT / "toy", rows=all_runs))


def straggler_study():
    """Return two algorithms, each tuned without and with a straggler."""
    return study_of(
        runs("allreduce", 1.0, lr=0.4),
        runs("localsgd", 0.5, lr=0.2, settings={"every": 2}),
        runs("allreduce", 4.0, lr=0.8, factor=4.0),
        runs("localsgd", 1.0, lr=0.1, factor=4.0, settings={"every": 32}),
    )


def swept_study():
    """Return a sweep whose ranking at the first learning rate is misleading."""
    times = {"allreduce": (4.0, 1.0), "adpsgd": (2.0, 3.0)}
    return study_of(
        *(
            runs(kind, seconds, lr=lr, tuned=False)
            for kind, pair in times.items()
            for lr, seconds in zip((0.1, 0.4), pair, strict=True)
        )
    )

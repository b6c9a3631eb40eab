"""Runs whose throughput, samples and noise a test chooses.

A throughput is in epochs per second, so the time to target is the epochs divided by it.
"""

from dataclasses import replace
from math import exp

from dsgd_bench.analysis.metrics.disturbance import Disturbance
from dsgd_bench.trace.seed_record import SeedRecord
from tests.support.runs.report_verdicts import make_runs


def change(runs, part=None, /, **fields):
    """Return the runs with other fields of their own, or of a part such as `times`."""
    if part is None:
        return [replace(run, **fields) for run in runs]
    return [
        replace(run, **{part: replace(getattr(run, part), **fields)}) for run in runs
    ]


def with_settings(runs, settings):
    """Return the runs with other values of dotted study keys."""
    return change(runs, "trial", factors={**runs[0].trial.factors, **settings})


def disturb(runs, lost):
    """Return the runs as if every rank had lost this fraction of its time."""
    return change(runs, "times", disturbance=Disturbance(lost, lost, "steal"))


def measured_row(kind, throughput=1.0, epochs=1.0, *, repeats=1, **options):
    """Return equal runs of a sweep; the options are those of `make_runs`."""
    seconds = [float(epochs / throughput)] * repeats
    runs = make_runs(kind, *seconds, epochs=epochs, **options)
    return with_settings(runs, {"protocol": 2})


def add_seeds(runs, epochs=1.0, *, noise=0.0, seeds=32, **fields):
    """Add simulated seeds whose log epochs alternate by `noise` around their mean."""
    values = [epochs * exp(noise * (-1) ** seed) for seed in range(seeds)]
    return change(runs, seed_record=SeedRecord(tuple(values), **fields))


def simulated_row(kind, throughput=1.0, epochs=1.0, *, fabric="mpi", **seeds):
    """Return one run, and simulated seeds that need its epochs on average."""
    runs = change(measured_row(kind, throughput, epochs), fabric=fabric)
    return add_seeds(runs, epochs, **seeds)

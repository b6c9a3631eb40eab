"""Repeated runs of one configuration, for the tests of regression detection."""

from dataclasses import replace
from functools import cache

from dsgd_bench.analysis.aggregation import summarize
from tests.support.runs import synthetic

CONFIGS, REPEATS = 16, 10


@cache
def config_runs(kind="allreduce", **settings):
    """Return identical runs of one configuration."""
    run = summarize(synthetic.make_trace(synthetic.make_trial(kind, **settings)))
    trials = (
        replace(run.trial, id=f"{run.trial.id}-{k}", repeat=k, seed=k)
        for k in range(REPEATS)
    )
    return [replace(run, trial=trial) for trial in trials]

"""Synthetic studies for the tests of expectations: eight ranks, one straggler."""

from dataclasses import replace

from dsgd_bench.analysis.aggregation import group_runs, summarize
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.analysis.expectations.checks import check_expectations
from dsgd_bench.analysis.expectations.findings import FAILS, UNEXPECTED
from dsgd_bench.analysis.stats.medians import MIN_RUNS
from tests.support.runs import synthetic

RANKS, FACTOR = 8, 10.0

SETTINGS = {"odsgd": {"warmup": 0}, "odsgd-colocated": {"warmup": 0}}

ASYNC_SLOWDOWN = "rates-add-up"


def study_traces(kinds, factors=(1.0, FACTOR), *, settings=None):
    """Return the traces of one study by (kind, factor)."""
    return {
        (kind, factor): synthetic.make_trace(
            synthetic.make_trial(
                kind,
                factor=factor,
                ranks=RANKS,
                target=0.9,
                settings=SETTINGS.get(kind) if settings is None else settings,
            ),
            moments=200,
        )
        for kind in kinds
        for factor in factors
    }


def results_by_name(traces, repeats=MIN_RUNS):
    """Return the answers by expectation name, using `repeats` runs of each trace."""
    once = [summarize(trace) for trace in traces.values()]
    runs = [
        replace(run, trial=replace(run.trial, repeat=repeat, seed=repeat))
        for run in once
        for repeat in range(repeats)
    ]
    return {
        answer.expectation.name: answer
        for answer in check_expectations(compare_configs(group_runs(runs)))
    }


def verdict_of(name, traces, *, subject=""):
    """Return the verdict on one expectation, or on its findings for `subject`."""
    answer = results_by_name(traces)[name]
    if not subject:
        return answer.verdict
    result = [f for f in answer.findings if f.subject.startswith(subject)]
    violated = (f.verdict for f in result if f.verdict in (FAILS, UNEXPECTED))
    return next(violated, result[0].verdict)


def stretch(trace, by):
    """Make the run `by` times slower without changing its steps."""
    trace.arrays["elapsed"] *= by


def scale(trace, name, by):
    trace.arrays[name] = trace.arrays[name] * by

"""Runs that consist only of a time to target, for the tests of significance."""

from functools import cache
from math import inf

from dsgd_bench.analysis.aggregation import group_runs, trial_info
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.analysis.metrics.run_record import (
    QualityMetrics,
    RunMetrics,
    TargetMetrics,
)
from dsgd_bench.tools.history.regressions import compare_groups, group_by_config
from tests.support.runs import synthetic

STUDIES = 500

cached_trial = cache(synthetic.make_trial)


@cache
def labels(kind, repeat):
    return trial_info(cached_trial(kind, repeat=repeat), "toy")


def timed_run(kind, repeat, seconds, gap=0.0, end=inf, status="exhausted"):
    """Return a run that needs `seconds`, and misses the target if it ends earlier."""
    if seconds <= end:
        target = TargetMetrics(seconds, epochs=seconds, resolution=gap)
        return RunMetrics(labels(kind, repeat), "reached", "", target=target)
    return RunMetrics(
        labels(kind, repeat), status, "", quality=QualityMetrics(curve=((end, 1.0),))
    )


def timed_runs(kind, times, **options):
    return [
        timed_run(kind, repeat, seconds, **options)
        for repeat, seconds in enumerate(times)
    ]


def summarize_runs(*groups):
    return compare_configs(group_runs(run for group in groups for run in group))


def compare_runs(before, after):
    earlier, later = group_by_config(before), group_by_config(after)
    pairs = [(earlier[key], later[key]) for key in later if key in earlier]
    return compare_groups(pairs)

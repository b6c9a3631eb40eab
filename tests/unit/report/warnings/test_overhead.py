"""Warnings about snapshots and compilation in timed steps."""

from dsgd_bench.analysis.aggregation import group_runs, summarize
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.report.warnings import overhead
from tests.support.runs import synthetic


def make_config(kind, fraction, target=0.5):
    """Return a configuration whose steps spend this fraction on snapshots."""
    trace = synthetic.make_trace(synthetic.make_trial(kind, target=target))
    trace["snapshot"][:] = fraction * trace["duration"]
    trace["compute"][:] -= trace["snapshot"]
    (config,) = compare_configs(group_runs([summarize(trace)]))
    return config


def test_slow_snapshots_are_reported_with_a_remedy_in_the_first_sentence():
    configs = [make_config("allreduce", 0.06), make_config("adpsgd", 0.12)]
    (text,) = overhead.check_snapshot_time(configs)
    assert f"up to 12 % of the time to target ({configs[1].name})" in text
    assert "lower measure.snapshots" in text.split(". ")[0]


def test_snapshots_count_only_above_the_limit_and_with_a_time_to_target():
    configs = [make_config("allreduce", 0.04), make_config("adpsgd", 0.12, None)]
    assert not list(overhead.check_snapshot_time(configs))


def test_compilation_on_any_rank_is_reported():
    traces = [synthetic.make_trace(synthetic.make_trial(x)) for x in ("sgp", "adpsgd")]
    assert not list(overhead.check_compilations(list(map(summarize, traces))))
    traces[1]["compilations"][:] = 0, 0, 1, 0
    (text,) = overhead.check_compilations(list(map(summarize, traces)))
    assert "1 of 2 runs (AD-PSGD)" in text
    assert "dynamic=True" in text.split(". ")[0]

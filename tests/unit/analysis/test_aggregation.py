"""Aggregation of traces into runs, and of runs into groups."""

import msgspec

from dsgd_bench.analysis.aggregation import group_runs, summarize
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.spec.trial import OptimizerSpec
from tests.support.runs import synthetic
from tests.support.runs.run_metrics import metrics_of


def test_slow_server_is_not_a_slow_worker():
    spec = synthetic.make_trial("asgd", factor=10)
    slowdown = msgspec.structs.replace(spec.slowdown, ranks=(3,))
    run = summarize(
        synthetic.make_trace(msgspec.structs.replace(spec, slowdown=slowdown))
    )
    assert run.trial.slow == ()
    assert metrics_of("asgd", factor=10).trial.slow == (0,)


def test_repeats_form_a_group_that_counts_failures():
    runs = [metrics_of("adpsgd", repeat=r, target=0.5) for r in range(3)]
    trace = synthetic.make_trace(synthetic.make_trial("adpsgd", repeat=3))
    trace.status = "crashed"
    (group,) = group_runs([*runs, summarize(trace)])
    assert (group.reached, len(group.runs)) == (3, 4)
    assert group.statuses["crashed"] == 1
    assert len(group.times) == 3


def test_different_settings_form_different_groups():
    spec = synthetic.make_trial()
    faster = msgspec.structs.replace(spec, optimizer=OptimizerSpec(lr=0.2))
    runs = [summarize(synthetic.make_trace(each)) for each in (spec, faster)]
    lines = compare_configs(group_runs(runs))
    assert [line.algorithm for line in lines] == [
        "allreduce, lr 0.1",
        "allreduce, lr 0.2",
    ]

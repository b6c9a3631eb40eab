"""Separation of runs with the legacy and the causal definition of time to target."""

from dataclasses import replace

from dsgd_bench.analysis import legacy_runs
from dsgd_bench.analysis.aggregation import group_runs
from tests.support.runs.timed_runs import timed_run

CAUSAL = timed_run("allreduce", 0, 1.0)
LEGACY = replace(CAUSAL, target=replace(CAUSAL.target, legacy=True))


def test_definition_depends_on_the_run():
    assert legacy_runs.target_definition(CAUSAL) == "causal"
    assert legacy_runs.target_definition(LEGACY) == "legacy"
    assert legacy_runs.target_definition(replace(CAUSAL, status="crashed")) is None


def test_runs_are_separated_only_if_definitions_are_mixed():
    assert legacy_runs.separate_legacy_runs([LEGACY]) == [LEGACY]
    assert len(group_runs([CAUSAL, LEGACY])) == 1
    assert len(group_runs(legacy_runs.separate_legacy_runs([CAUSAL, LEGACY]))) == 2

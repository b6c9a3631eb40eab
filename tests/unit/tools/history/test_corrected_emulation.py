"""A correction of the emulation is not taken for a change of the machine."""

from dataclasses import replace

import pytest

from dsgd_bench.config import emulation_rule
from dsgd_bench.tools.history import corrected_emulation, trends
from dsgd_bench.tools.history.regression_report import RunComparison
from dsgd_bench.tools.history.run_set import RunSet
from tests.support.runs.regression_runs import config_runs

BUCKETS = {"compute.mode": "emulated", "algorithm.buckets": 8}
LINKS = {"slowdown.links.bandwidth": 1e6}


def measured(kind, settings, seconds, provenance):
    provenance = provenance | {"time_utc": f"2027-01-0{seconds}T00:00:00Z"}
    return tuple(
        replace(
            run,
            fabric="mpi",
            provenance=provenance,
            trial=replace(run.trial, factors={**run.trial.factors, **settings}),
            target=replace(run.target, seconds=None),
            times=replace(run.times, per_epoch=seconds),
        )
        for run in config_runs(kind)
    )


@pytest.mark.parametrize("earlier", [{}, {emulation_rule.KEY: "2"}], ids=str)
@pytest.mark.parametrize(
    ("kind", "settings", "depends_on_rule"),
    [
        ("allreduce-bucketed", BUCKETS, True),
        ("allreduce-bucketed", BUCKETS | {"compute.mode": "measured"}, False),
        ("adpsgd", LINKS, True),
        ("dasgd", LINKS, True),
        ("allreduce", LINKS, False),
        ("adpsgd", {"compute.mode": "emulated"}, False),
    ],
)
def test_only_corrected_runs_are_not_compared(kind, settings, depends_on_rule, earlier):
    before = measured(kind, settings, 1, earlier)
    after = measured(kind, settings, 2, {emulation_rule.KEY: 2})
    is_corrected = depends_on_rule and not earlier

    comparison = RunComparison.of(RunSet("a", before), RunSet("b", after), 0.05)
    assert bool(comparison.regressions) != is_corrected
    assert (corrected_emulation.VERDICT in comparison.terminal()) == is_corrected

    (history,) = trends.select_histories(RunSet("archive", before + after))
    assert history.entries[-1].is_significant != is_corrected
    assert bool(trends.legacy_warnings([history])) == is_corrected

"""Ties, leads that are too close to decide, and rows that cannot win."""

from dataclasses import replace

import pytest
from msgspec import structs

from dsgd_bench.analysis.ties import Closeness
from tests.support.runs import tuned_runs
from tests.support.runs.report_verdicts import make_runs, single_verdict


@pytest.mark.parametrize(
    ("spread", "repeats", "closeness"),
    [(0.02, 1, None), (0.15, 1, Closeness.SEEDS), (0.15, 4, None)],
)
def test_repeats_narrow_the_spread_between_seeds(spread, repeats, closeness):
    """1.5 standard errors are 0.32 for one run and 0.16 for four; ln 1.2 is 0.18."""
    runs = []
    for kind, seconds in ("sgp", 1.0), ("allreduce", 1.2):
        for run in tuned_runs.runs(kind, seconds, lr=0.4)[:repeats]:
            search = structs.replace(run.trial.tuning, spread=spread)
            runs.append(replace(run, trial=replace(run.trial, tuning=search)))
    verdict = single_verdict(runs)
    assert verdict.closeness is closeness
    assert not verdict.tied


@pytest.mark.parametrize(
    ("others", "is_tied"),
    [([1.03], False), ([0.98, 1.04] * 4, True), ([0.8, 1.3] * 4, False)],
)
def test_a_tie_needs_evidence_of_equality(others, is_tied):
    verdict = single_verdict(
        make_runs("sgp", *[1.0] * len(others)), make_runs("allreduce", *others)
    )
    assert (len(verdict.tied), len(verdict.close)) == (is_tied, not is_tied)
    assert verdict.lead is None


@pytest.mark.parametrize(
    ("own", "other", "counts"),
    [(1.05, 1.3, False), (1.05, 1.2, True), (1.3, 1.05, True), (None, None, True)],
)
def test_a_lead_within_the_cost_of_shared_cores_does_not_count(own, other, counts):
    runs = []
    for kind, seconds, cost in ("adpsgd", 1.0, own), ("allreduce", 1.2, other):
        for run in make_runs(kind, *[seconds] * 9):
            runs.append(replace(run, times=replace(run.times, sharing_cost=cost)))
    verdict = single_verdict(runs)
    assert verdict.record()["speedup_is_significant"] == counts
    assert ("sharing cores" in verdict.sentence) != counts


def test_a_row_that_diverged_never_wins():
    late = [replace(run, status="diverged") for run in make_runs("sgp", 1.0)]
    for runs in late, make_runs("sgp", 1.0, 1.0, "diverged"):
        verdict = single_verdict(runs, make_runs("allreduce", 2.0))
        assert [row.algorithm for row in verdict.leaders] == ["allreduce"]
        assert single_verdict(runs, make_runs("allreduce", None)).winner is None

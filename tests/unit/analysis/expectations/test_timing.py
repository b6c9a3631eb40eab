"""Expectations about timing."""

import msgspec
import pytest

import dsgd_bench as db
from dsgd_bench.analysis.expectations.findings import HOLDS, NOT_CHECKED, UNEXPECTED
from dsgd_bench.spec.trial import SlowdownSpec
from tests.support.runs.expectation_studies import (
    FACTOR,
    results_by_name,
    stretch,
    study_traces,
    verdict_of,
)

pytestmark = pytest.mark.usefixtures("few_figures_in_module")


@pytest.mark.parametrize(
    ("beside", "after"),
    [
        ("dpsgd", "dpsgd-atc"),
        ("odsgd", "ssgd"),
        ("osgp", "sgp"),
        ("adpsgd-overlapped", "adpsgd"),
        ("localsgd", "allreduce"),
    ],
)
def test_overlapped_exchange_must_not_be_slower(beside, after):
    traces = study_traces([beside, after], factors=[1.0])
    assert verdict_of("overlap", traces) == HOLDS
    stretch(traces[beside, 1.0], 1.3)
    assert verdict_of("overlap", traces) == UNEXPECTED


def make_slowdown_random(trace):
    """Mark the run's slowdown as random rather than constant."""
    spec = SlowdownSpec(kind="transient", factor=FACTOR, probability=0.1)
    trace.trial = msgspec.structs.replace(trace.trial, slowdown=spec)


@pytest.mark.parametrize(
    ("baseline", "rival"),
    [("allreduce", "dpsgd"), ("allreduce", "sgp"), ("allreduce-bucketed", "osgp")],
)
def test_random_delays_must_not_cost_more_than_in_allreduce(baseline, rival):
    traces = study_traces([baseline, rival])
    for kind in baseline, rival:
        make_slowdown_random(traces[kind, FACTOR])
    result = results_by_name(traces)
    assert result["jitter"].verdict == HOLDS
    assert "all-wait" not in result
    stretch(traces[rival, FACTOR], 1.5)
    assert verdict_of("jitter", traces) == UNEXPECTED


def test_delays_are_not_checked_if_the_network_hides_them_from_allreduce():
    traces = study_traces(["allreduce", "sgp"])
    for kind in "allreduce", "sgp":
        make_slowdown_random(traces[kind, FACTOR])
    stretch(traces["sgp", FACTOR], 1.5)
    arrays = traces["allreduce", 1.0].arrays
    arrays["transfer"] = arrays["transfer"] + 0.9 * arrays["compute"]
    arrays["compute"] = 0.1 * arrays["compute"]
    assert verdict_of("jitter", traces) == NOT_CHECKED


def test_faster_to_target_is_not_checked_if_all_miss():
    traces = study_traces(["allreduce", "adpsgd"])
    for trace in traces.values():
        trace.arrays["loss_of_mean"] += 9.0
    assert verdict_of("first-to-target", traces) == NOT_CHECKED


def test_a_form_stands_for_its_algorithm():
    traces = study_traces(["allreduce-bucketed", "adpsgd", "odsgd-colocated"])
    results = results_by_name(traces)
    assert results["first-to-target"].verdict == HOLDS
    assert "slow-network" in results


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, HOLDS),
        ({"compute.parameters": 1000}, HOLDS),
        ({"compute.parameters": 50_000_000}, NOT_CHECKED),
        ({"network.wire_bytes": 200_000_000}, NOT_CHECKED),
        ({"network.inter_node.bandwidth": 2e4}, NOT_CHECKED),
        ({"slowdown.links.bandwidth": 2e4}, NOT_CHECKED),
    ],
    ids=str,
)
@pytest.mark.slow
def test_waiting_for_a_partner_is_excused_by_slow_transfers(
    changes, expected, tmp_path
):
    tables = {
        "study": {"ranks": 4, "budget": {"steps": 12}},
        "problem": {"kind": "quadratic", "dimension": 100},
        "algorithm": {"kind": ["adpsgd", "adpsgd-overlapped"]},
        "compute": {"mode": "emulated", "seconds": 0.1},
        "network": {"preset": "ethernet-10", "ranks_per_node": 1},
    }
    results = db.simulate(
        db.read_study(tables, changes), results=tmp_path, progress=False
    )
    verdicts = {
        x.expectation.name: x.verdict for x in results.report.studies[0].answers
    }
    assert verdicts["nobody-waits"] == expected

"""Results that staging or a slow peer path can explain."""

import pytest

from dsgd_bench.report.answer.result_lines import describe_result
from tests.support.runs.known_runs import change
from tests.support.runs.report_verdicts import make_runs, single_verdict
from tests.unit.analysis.decision.test_handicaps import with_origin


def make_row(kind, seconds, path, shares, nodes=2, **gpu):
    """Return four runs, whose times differ by up to 2 %."""
    factors = (0.99, 1.01, 1.0, 1.0) if kind == "allreduce" else (1.0, 1.0, 0.99, 1.01)
    runs = with_origin(
        make_runs(kind, *(seconds * factor for factor in factors)),
        gpus=[{"ranks": 1, "mps": False} | gpu] * 2,
        gpu_transport={"windows": path, "messages": path},
        gpu_collectives={"library": "nccl"},
    )
    spans = {"compute": 1 - sum(shares.values())} | shares
    return change(change(runs, "trial", nodes=nodes), "times", seconds=spans)


def stage(kind, seconds, staging, unhidden, **settings):
    runs = make_row(kind, seconds, "staged", {"update": unhidden}, **settings)
    return change(runs, "times", staging_fraction=staging)


def decide(*rivals):
    return single_verdict(make_row("allreduce", 1.0, "staged", {}), *rivals)


@pytest.mark.parametrize(
    ("seconds", "staging", "unhidden", "outcome"),
    [
        (1.25, 0.5, 0.25, "ahead"),
        (1.25, 0.5, 0.1, "win"),  # the gradient hides most of the staging
        (1.25, 0.1, 0.5, "win"),  # most of the delay has another cause
        (2.0, 0.25, 0.25, "win"),
        (1.0, 0.3, 0.3, "ahead"),  # the rival could gain much
        (1.0, 0.01, 0.01, "too close to call"),
    ],
)
def test_staging_that_can_explain_a_result_leaves_it_undecided(
    seconds, staging, unhidden, outcome
):
    verdict = decide(stage("dasgd", seconds, staging, unhidden))
    result = verdict.record()["result"]
    assert (result["outcome"], result["advised"]) == (outcome, "allreduce")
    if outcome == "ahead":
        assert result["handicap"] == "DASGD staged vectors through host memory"
        assert result["remedy"] == "gpu-aware"
        assert "To decide, use a GPU-aware MPI library" in describe_result(verdict)


@pytest.mark.parametrize(("seconds", "outcome"), [(1.6, "ahead"), (2.5, "win")])
def test_a_slower_rival_counts_if_it_could_have_led(seconds, outcome):
    rivals = stage("dasgd", 1.3, 0.01, 0.01), stage("adpsgd", seconds, 0.5, 0.5)
    result = decide(*rivals).result
    assert result.outcome == outcome
    assert result.handicap.startswith("AD-PSGD staged") == (outcome == "ahead")


@pytest.mark.parametrize(("has_rdma", "outcome"), [(False, "win"), (True, "ahead")])
def test_staging_is_no_handicap_without_a_faster_path(has_rdma, outcome):
    runs = stage("dasgd", 1.25, 0.5, 0.5)
    runs = change(runs, "traffic", network="TCP", has_unused_rdma=has_rdma)
    assert decide(runs).result.outcome == outcome


def test_staging_of_the_winner_changes_nothing():
    assert decide(stage("dasgd", 0.8, 0.5, 0.5)).result.rival_wins


@pytest.mark.parametrize(
    ("peer_rate", "remedy"), [(20e9, "staging"), (190e9, None), (2000e9, None)]
)
def test_a_peer_path_below_the_bus_can_leave_a_result_undecided(peer_rate, remedy):
    rates = {"peer_rate": peer_rate, "bus_rate": 200e9}
    runs = make_row("sgp", 1.25, "ipc", {"transfer": 0.3}, nodes=1, **rates)
    all_reduce = make_row("allreduce", 1.0, "ipc", {}, nodes=1, **rates)
    result = single_verdict(all_reduce, runs).result
    assert (result.outcome, result.remedy) == ("ahead" if remedy else "win", remedy)

"""The studies that ``recommend`` builds from a machine and a workload."""

import re

import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.network import (
    PRESETS,
    AllReduceSpec,
    LinkSpec,
    NetworkSpec,
    OperationSpec,
)
from dsgd_bench.tools.recommender import condition_studies, conditions
from dsgd_bench.tools.recommender.conditions import Conditions


def test_latency_and_bandwidth_override_the_profile():
    result = Conditions(ranks=4, profile="ethernet-25", latency=5e-3).network()
    preset = PRESETS["ethernet-25"]
    assert (result.inter_node.latency, result.inter_node.bandwidth) == (
        5e-3,
        preset.inter_node.bandwidth,
    )
    assert result.intra_node == preset.intra_node


@pytest.mark.parametrize(
    ("latency", "rate", "get", "allreduce"),
    [
        (1e-5, 1e10, (1e-4, 8e9), (1e-3, 1e9)),  # its own values change nothing
        (1e-5, 5e9, (1e-4, 4e9), (1e-3, 5e8)),
        (1e-3, 1e10, (2.08e-3, 8e9), (1e-3, 1e9)),
        (0.0, 1e10, (8e-5, 8e9), (5e-4, 1e9)),
    ],
)
def test_probed_operations_scale_with_latency_and_bandwidth(
    monkeypatch, latency, rate, get, allreduce
):
    far = LinkSpec(1e-5, 1e-5, 1e10, {"get": OperationSpec(1e-4, 8e9)})
    probed = NetworkSpec(
        inter_node=far, allreduce=AllReduceSpec(seconds=1e-3, bandwidth=1e9)
    )
    monkeypatch.setattr(conditions.networks, "resolve_network", lambda *_: probed)
    result = Conditions(4, latency=latency, bandwidth=rate).network()
    moved = result.inter_node.operations["get"]
    assert (moved.seconds, moved.bandwidth) == pytest.approx(get)
    assert (result.allreduce.seconds, result.allreduce.bandwidth) == pytest.approx(
        allreduce
    )


def test_an_axis_without_values_includes_the_requested_one():
    axes = {"slow": (), "bandwidth": (1e9, 1e10)}
    values = condition_studies.map_values(Conditions(ranks=4, slow=3.0), axes)
    assert values == {"slow": [1, 2, 3, 4, 10], "bandwidth": (1e9, 1e10)}


def test_speeds_file_becomes_a_recorded_slowdown(tmp_path):
    (tmp_path / "speeds.csv").write_text("seconds,rank,factor\n0,0,8\n60,0,1\n")
    requested = Conditions(ranks=4, speeds=tmp_path / "speeds.csv")
    slowdown = condition_studies.flat_baseline(requested).slowdown
    assert (slowdown.kind, slowdown.speeds) == ("recorded", ("0,0,8", "60,0,1"))
    with pytest.raises(ConfigError, match="a map cannot vary it"):
        condition_studies.map_values(requested, {"slow": (1, 2), "bandwidth": ()})


@pytest.mark.parametrize(
    ("requested", "said"),
    [
        ({"ranks": 0}, "ranks is 0 but must be an integer"),
        ({"ranks": 4, "slow": 0.5}, "slow is 0.5 but must be a number at least 1"),
        ({"ranks": 4, "profile": 3}, "profile is 3 but must be a string"),
    ],
)
def test_rejects_invalid_conditions_by_name(requested, said):
    with pytest.raises(ConfigError, match=re.escape(said)):
        Conditions(**requested)


def test_inter_node_latency_needs_several_nodes(monkeypatch):
    shared = NetworkSpec(ranks_per_node=8)
    monkeypatch.setattr(conditions.networks, "resolve_network", lambda *_: shared)
    with pytest.raises(ConfigError, match="all 4 ranks are on one"):
        Conditions(4, latency=1e-3).network()

"""Memory check, sharding, and the NICs and transfers of a worker of several GPUs."""

from dataclasses import replace

import pytest
from msgspec import structs

from dsgd_bench.config import networks
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.network import PRESETS
from dsgd_bench.tools.recommender.conditions import Conditions
from dsgd_bench.tools.recommender.prediction import layout
from tests.support.studies.plans import h100s, only


# An H100 has 64 GB for the state: 16 bytes per parameter, and 28 with DiLoCo.
@pytest.mark.parametrize(
    ("parameters", "fewest", "shards"), [("4B", 1, 8), ("7B", 8, 8), ("70B", 24, 32)]
)
def test_smallest_workers_that_hold_the_state(parameters, fewest, shards):
    found = only("kind=diloco", nodes=8, profile="nvlink-efa", parameters=parameters)
    baselines = found.baseline, *found.other_baselines
    assert min(each.plan.layout.shards for each in baselines) == fewest
    assert found.predictions[0].plan.layout.shards == shards


def test_model_that_fits_nowhere_is_rejected():
    with pytest.raises(ConfigError, match=r"70B .* not fit on 16 GPUs.*use 3 nodes"):
        layout.check_fit(h100s(2, "70B"))
    with pytest.raises(ConfigError, match="use 2 nodes"):
        layout.check_fit(h100s(1, "7B", gpu_memory=16 * 10**9))
    found = only("kind=diloco", nodes=4, profile="nvlink-efa", parameters="70B")
    assert "cannot hold two workers" in found.rejected["diloco"]


def test_memory_of_a_site_or_an_unknown_gpu_is_not_checked():
    for conditions in (
        Conditions(16, profile="nvlink-efa", parameters="70B"),
        Conditions(nodes=2, gpus_per_node=2, parameters="70B", gradient_time=1.0),
    ):
        assert layout.model_of(conditions).gpu is None


@pytest.mark.parametrize("is_imported", [False, True])
def test_one_setting_gives_the_nics_of_a_worker(is_imported, monkeypatch):
    preset = PRESETS["nvlink-efa-a100"]
    link = structs.replace(preset.inter_node, bandwidth=400e9)
    if is_imported:  # one link stands for all NICs of a node
        whole = structs.replace(preset, rails=1, inter_node=link)
        monkeypatch.setattr(networks, "resolve_network", lambda *_: whole)
    profile = "imported.json" if is_imported else preset.name
    node = Conditions(nodes=2, gpus_per_node=8, profile=profile)
    for nics, bandwidth in (8, 400e9), (2, 100e9), (None, 50e9):
        conditions = replace(node, nics_per_worker=nics)
        assert conditions.network().inter_node.bandwidth == bandwidth
        assert conditions.node_bandwidth == 400e9
        assert replace(conditions, bandwidth=1e9).node_bandwidth == 1e9
    with pytest.raises(ConfigError, match="has 8 NICs, so a worker cannot use 3"):
        replace(node, nics_per_worker=3).network()

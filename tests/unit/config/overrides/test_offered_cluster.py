"""The file of an offer's measurement: when it is replaced, and what it rejects."""

import pytest

from dsgd_bench.config.overrides import offered_cluster
from dsgd_bench.config.overrides.offered_cluster import OfferedCluster, TimedJob
from dsgd_bench.errors import ConfigError

JOB = TimedJob("cpu", batch=4, nodes=3)
KEYS = {
    "compute.seconds": 0.1,
    "network.preset": "ethernet-10",
    "network.inter_node.bandwidth": 2e8,
    "network.inter_node.latency": 1e-4,
    "network.update.rate": 1e10,
    "slowdown.kind": "constant",
    "slowdown.ranks": [1],
    "slowdown.factor": 1.9,
}


@pytest.fixture
def path(tmp_path):
    path = tmp_path / "job.cluster.toml"
    offered_cluster.store(path, OfferedCluster(JOB, KEYS))
    return path


@pytest.mark.parametrize(
    ("changes", "is_replaced"),
    [
        ({"compute.seconds": 0.108, "slowdown.factor": 2.0}, False),
        ({"compute.seconds": 0.115}, True),
        ({"network.inter_node.bandwidth": 1.7e8}, True),
        ({"network.inter_node.latency": 3.9e-4}, False),
        ({"network.inter_node.latency": 4.1e-4}, True),
        ({"network.update.rate": 3e10}, False),
        ({"compute.distribution": "gamma", "compute.variation": 0.11}, False),
        ({"compute.distribution": "gamma", "compute.variation": 0.4}, True),
        ({"slowdown.ranks": [2]}, True),
        ({"network.intra_node.bandwidth": 3e9}, True),
    ],
)
def test_only_a_different_measurement_replaces_the_file(path, changes, is_replaced):
    new = OfferedCluster(JOB, KEYS | changes)
    offered_cluster.store(path, new, minor=["network.update.rate"])
    assert offered_cluster.read(path).keys == (new.keys if is_replaced else KEYS)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("dsgd_format = 1", "dsgd_format = 99", "has format 99, .* update dsgd-bench"),
        ("= 0.1", "= fast", "is not TOML"),
        ("= 0.1", "= -1", "compute.seconds is -1"),
        ("compute.seconds", "problem.workload", "the key problem"),
        ("batch = 4, ", "", "job.batch is missing"),
    ],
)
def test_an_invalid_file_is_named_and_a_new_offer_replaces_it(path, old, new, message):
    path.write_text(path.read_text().replace(old, new))
    with pytest.raises(ConfigError, match=f"job.cluster.toml.*{message}"):
        offered_cluster.read(path)
    offered_cluster.store(path, OfferedCluster(JOB, KEYS))
    assert offered_cluster.read(path) == OfferedCluster(JOB, KEYS)

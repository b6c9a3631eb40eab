"""Validation of simulated trials."""

import pytest

from dsgd_bench.errors import ConfigError
from tests.support.studies.network_studies import read


@pytest.mark.parametrize(
    ("table", "expected_text"),
    [
        ('preset = "ethernet-11"', "did you mean 'ethernet-10'"),
        ("latency = 1.0", r"network.latency \(.*\) does not exist"),
        (
            "inter_node = { bandwidth = -1.0 }",
            "network.inter_node.bandwidth is -1.0 but must be a number at",
        ),
        ('progress = "some"', "network.progress"),
        ("ranks_per_node = 0", "network.ranks_per_node"),
        ("preset = { a = 1 }", "network.preset is"),
        ("staging.host_rate = 1e9", "network.staging.host_rate needs a bus"),
        ('model = "ports"\ncpu_rate = 1e9', "network.cpu_rate has no effect when"),
        ('model = "ports"\nduplex = 1.5', "network.duplex has no effect when"),
        ("update = { busy_rate = 1e9 }", "needs network.update.rate"),
        (
            "inter_node.operations.get.bandwidth = -1",
            "network.inter_node.operations.get.bandwidth is -1 but",
        ),
        ("inter_node.operations.gett.bandwidth = 1e9", "a key of .*did you mean 'get'"),
        ("update.codecs.top1.encode = 1e9", "'top1', which is not a codec"),
        ("update.codecs.topk.encode = -1", "network.update.codecs.topk.encode"),
        ('topology = { kind = "ring" }', "network.topology.kind"),
        (
            'preset = "ethernet-10"\ntopology = { oversubscription = 8 }',
            'oversubscription has no effect .* switch: set the kind to "two-level" or',
        ),
        (
            'preset = "ethernet-10"\ntopology = { kind = "two-level", spines = 2 }',
            'spines has no effect .* set the kind to "fat-tree",',
        ),
        ("background = { share = 0.9 }", "background.share has no effect"),
        ("ranks_per_node = 64\n[slowdown.links]\nbandwidth = 1e6", "ranks are on one"),
        (
            "ranks_per_node = 2\n[slowdown.links]\nbandwidth = 1e6\n"
            'pairs = ["1-2", "2-3"]',
            "contains 2-3, but both ranks are on one simulated node",
        ),
        (
            'inter_node.bandwidth = 0\nmodel = "flows"\ntopology.kind = "fat-tree"',
            "needs the NIC bandwidth",
        ),
    ],
)
def test_rejects_invalid_network(tmp_path, table, expected_text):
    with pytest.raises(ConfigError, match=expected_text):
        read(tmp_path, f"[network]\n{table}\n")


def test_simulated_trial_needs_gradient_times(tmp_path):
    measured = ('compute={mode="measured", seconds=0.0}',)
    read(tmp_path, "", *measured)
    with pytest.raises(ConfigError, match="a simulation needs a gradient time"):
        read(tmp_path, "[network]\n", *measured)


@pytest.mark.parametrize(
    ("change", "expected_text"),
    [
        ('compute.distribution="gamma"', "compute.variation is missing"),
        ("compute.variation=0.1", "compute.variation has no effect"),
        ('compute={mode="resampled", seconds=0.0}', "compute.trace is missing"),
        ('compute={mode="resampled", trace="t.h5"}', "compute.seconds has no effect"),
        ('compute.trace="t.h5"', "compute.trace has no effect"),
    ],
)
def test_rejects_invalid_gradient_times(tmp_path, change, expected_text):
    with pytest.raises(ConfigError, match=expected_text):
        read(tmp_path, "", change)

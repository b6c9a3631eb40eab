"""A simulated network has the name of its preset only with the preset's values."""

import pytest

from dsgd_bench.config import read_study
from dsgd_bench.report.answer.network import describe_network
from dsgd_bench.report.gpu_paths import name_gpu_links
from dsgd_bench.spec.network import PCIE_STAGING, PRESETS

LATENCY = "25 \N{MICRO SIGN}s latency"


def describe(**network):
    study = {"study": {"ranks": 2, "budget": {"steps": 1}}, "network": network}
    study |= {"algorithm": {"kind": "allreduce"}, "problem": {"kind": "quadratic"}}
    study |= {"optimizer": {"lr": 0.1}, "compute": {"mode": "emulated", "seconds": 1}}
    return describe_network([trial.flat() for trial in read_study(study).trials])


@pytest.mark.parametrize("name", PRESETS)
def test_an_unchanged_preset_keeps_its_name(name):
    assert describe(preset=name, seed=3).startswith(f"{name} (")


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"inter_node": {"bandwidth": 1e8}}, f"links of 100 Mbit/s and {LATENCY}"),
        ({"inter_node": {"bandwidth": [1e8, 1e10]}}, f"links of {LATENCY}"),
        ({"eager": 0}, f"links of 10 Gbit/s and {LATENCY}, network.eager = 0"),
    ],
)
def test_a_changed_network_is_described_by_its_values(changes, text):
    assert describe(preset="ethernet-10", **changes) == text


def test_the_path_between_gpus_does_not_change_the_network():
    staging = {"bandwidth": PCIE_STAGING.bandwidth, "host_rate": PCIE_STAGING.host_rate}
    text = describe(preset="ethernet-10", staging=staging | {"transport": "gpu-aware"})
    assert text.startswith("ethernet-10 (")


@pytest.mark.parametrize(
    ("preset", "ranks", "text"),
    [
        ("nvswitch", 4, "NVLink with 370 GB/s"),
        ("pcie", 2, "PCIe with 12 GB/s"),
        ("nvswitch", 1, ""),
        ("ethernet-10", 4, ""),
        ("cloud-tcp", 4, ""),
    ],
)
def test_only_the_links_between_gpus_are_named(preset, ranks, text):
    links = name_gpu_links(PRESETS[preset].intra_node.bandwidth, ranks)
    assert links.partition(" inside a node")[0] == text

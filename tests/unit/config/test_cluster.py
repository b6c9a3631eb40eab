"""The simulated cluster of a machine file and of options, and the costs of its GPUs."""

import pytest

from dsgd_bench.config import read_machine, read_study
from dsgd_bench.config.cluster import Cluster, describe_cluster
from dsgd_bench.config.machine import read_machine_file
from dsgd_bench.config.networks import with_simulated_network
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.network import GPU_UPDATE, PCIE_STAGING

MACHINE = """\
profile = "{profile}"
links.bandwidth = 100e9
[slurm]
template = "mpich.sbatch.j2"
time = "60"
ranks_per_node = 4
gpus_per_node = {gpus}
"""

GPU_COSTS = GPU_UPDATE.rate, PCIE_STAGING.bandwidth


def write_machine(folder, profile="nvlink-efa", gpus=0):
    path = folder / "cluster.toml"
    path.write_text(MACHINE.format(profile=profile, gpus=gpus))
    return path


@pytest.mark.parametrize(
    ("options", "name", "ranks", "nics", "per_nic"),
    [
        ({}, "nvlink-efa", 4, 4, 25e9),
        ({"profile": "ethernet-25"}, "ethernet-25", 4, 1, 100e9),
        ({"gpus_per_node": 2}, "nvlink-efa", 2, 2, 50e9),
        ({"bandwidth": 8e9}, "nvlink-efa", 4, 4, 2e9),
    ],
)
def test_an_option_replaces_the_file_which_replaces_the_profile(
    tmp_path, options, name, ranks, nics, per_nic
):
    file = read_machine_file(write_machine(tmp_path))
    network = describe_cluster(file, **options).build_network(16)
    assert (network.name, network.ranks_per_node, network.rails) == (name, ranks, nics)
    assert network.inter_node.bandwidth == per_nic


def test_a_profile_is_found_beside_the_file_and_is_no_setting_of_ranks(tmp_path):
    (tmp_path / "probed.json").touch()
    path = write_machine(tmp_path, "probed.json")
    assert read_machine_file(path).profile == str(tmp_path.resolve() / "probed.json")
    assert type(read_machine(path)) is Machine


@pytest.mark.parametrize(
    ("profile", "gpus", "has_gpus"),
    [("ethernet-10", 0, False), ("ethernet-10", 4, True), ("cloud-tcp", 0, True)],
)
def test_gpus_come_from_the_request_or_the_preset(tmp_path, profile, gpus, has_gpus):
    file = read_machine_file(write_machine(tmp_path, profile, gpus))
    assert describe_cluster(file, gpus_per_node=2).has_gpus == has_gpus


@pytest.mark.parametrize(
    ("cluster", "changes", "costs"),
    [
        (Cluster(ranks_per_node=2), [], (0, 0)),
        (Cluster(requests_gpus=True), [], GPU_COSTS),
        (Cluster("nvlink-efa"), [], GPU_COSTS),
        (Cluster(), ["network.preset=nvlink-efa"], GPU_COSTS),
        (Cluster("nvlink-efa"), ["compute.device=cpu"], (0, 0)),
        (Cluster(requests_gpus=True), ["network.staging.bandwidth=0"], (11e12, 0)),
        (Cluster(requests_gpus=True), ["network.update.rate=1e9"], (1e9, 252e9)),
    ],
)
def test_gpus_pay_for_updates_and_staging_unless_written(cluster, changes, costs):
    study = read_study("smoke", ["algorithm.kind=adpsgd", *changes])
    trials = with_simulated_network(study, cluster).trials
    assert {trial.compute.update == "added" for trial in trials} == {bool(costs[0])}
    networks = [trial.network for trial in trials]
    assert {(x.update.rate, x.staging.bandwidth) for x in networks} == {costs}


@pytest.mark.parametrize(
    ("transport", "changes", "staged_nodes"),
    [
        ("auto", [], [2]),
        ("ipc", [], [2]),
        ("staged", [], [1, 2]),
        ("gpu-aware", [], []),
        ("gpu-aware", ["network.staging.transport=auto"], [2]),
    ],
)
def test_the_machine_file_decides_what_is_staged(
    tmp_path, transport, changes, staged_nodes
):
    path = write_machine(tmp_path, profile="", gpus=4)
    path.write_text(f'gpu.transport = "{transport}"\n{path.read_text()}')
    study = read_study("smoke", ["algorithm.kind=adpsgd", *changes])
    cluster = describe_cluster(read_machine_file(path))
    staging = with_simulated_network(study, cluster).trials[0].network.staging
    assert [nodes for nodes in (1, 2) if staging.applies_to(nodes)] == staged_nodes


def test_a_misspelled_preset_is_rejected_but_a_future_profile_is_not(tmp_path):
    with pytest.raises(ConfigError, match=r"infinband-100.*infiniband-100"):
        read_machine(write_machine(tmp_path, "infinband-100"))
    assert read_machine_file(write_machine(tmp_path, "a.json")).profile == "a.json"

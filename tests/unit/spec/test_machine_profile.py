"""Machine profiles: writing, reading, validation and conversion to network models."""

import json
import lzma
from pathlib import Path

import pytest
from msgspec import structs

from dsgd_bench.config import networks, read_study
from dsgd_bench.config.cluster import Cluster
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.virtual.network import Interconnect
from dsgd_bench.spec import machine_profile
from dsgd_bench.spec.machine_profile import (
    GradientTime,
    MachineProfile,
    OperationTimings,
    ProgressMeasurement,
)
from tests.support.paths import DATA, ROOT

SMOKE = ROOT / "configs" / "smoke.toml"
FIRST_PROFILE = DATA / "traces" / "profile.json.xz"


def make_timings(
    seconds: float, rate: float, overhead: float = 0.0
) -> OperationTimings:
    sizes = (8, 1024)
    times = tuple(seconds + 8 * size / rate for size in sizes)
    return OperationTimings(
        sizes, times, times, times, (5, 5), seconds, rate, overhead, 0.0, 0.0
    )


def operations(factor: float = 1.0) -> dict[str, OperationTimings]:
    names = (
        "send_receive",
        "put",
        "get",
        "accumulate",
        "get_accumulate",
        "fetch_and_op",
        "compare_and_swap",
    )
    return {
        name: make_timings(factor * (number + 1) * 1e-6, (number + 1) * 1e9, 1e-7)
        for number, name in enumerate(names)
    }


def make_profile(
    *, far: bool = False, verdict: machine_profile.ProgressClass = "passive"
) -> MachineProfile:
    classes = ("near", "far") if far else ("near",)
    answers = {
        "put": ProgressMeasurement(1e-5, 1e-5, "passive"),
        "get": ProgressMeasurement(1.0, 1.0, verdict),
    }
    return MachineProfile(
        machine_profile.SCHEMA_VERSION,
        {"mpi_library": "a library"},
        ranks=8 if far else 4,
        nodes=len(classes),
        ranks_per_node=4,
        pairs={name: operations(1.0 if name == "near" else 10.0) for name in classes},
        allreduce={2: make_timings(2e-3, 2e8), 4: make_timings(4e-3, 4e8)},
        neighborhood={2: make_timings(1e-4, 1e9)},
        busy_target=0.06,
        busy={name: {"allocate": answers, "create": answers} for name in classes},
        remedies=("a sentence",),
        gradients={"mlp": GradientTime(32, 4810, 1e-4, 9e-5, 2e-4)},
        timer=6e-8,
    )


def test_writes_provenance_with_invalid_utf8(tmp_path: Path) -> None:
    profile = make_profile()
    profile.provenance["environment"] = {"UCX_NET_DEVICES": "caf\udce9"}
    profile.write(tmp_path / "cluster.json")
    actual = machine_profile.read_profile(tmp_path / "cluster.json")
    assert actual.provenance["environment"] == {"UCX_NET_DEVICES": "caf?"}


@pytest.fixture
def profile_path(tmp_path: Path) -> Path:
    path = tmp_path / "cluster.json"
    make_profile().write(path)
    return path


def test_round_trip_takes_the_name_of_the_file(profile_path):
    assert machine_profile.read_profile(profile_path) == structs.replace(
        make_profile(), name="cluster"
    )
    assert [path.name for path in profile_path.parent.iterdir()] == ["cluster.json"]
    assert json.loads(profile_path.read_text())["dsgd_profile"] == 1


def error_message(path: Path) -> str:
    with pytest.raises(ConfigError) as caught:
        machine_profile.read_profile(path)
    expected_text = str(caught.value)
    assert expected_text.startswith(f"{path}: ")
    assert "\n" not in expected_text
    assert "dsgd-bench probe" in expected_text
    return expected_text


def test_rejects_missing_file(tmp_path):
    assert "No such file" in error_message(tmp_path / "none.json")


@pytest.mark.parametrize("text", ["", "{", "# a comment", "\xff"])
def test_rejects_invalid_json(profile_path, text):
    profile_path.write_bytes(text.encode("latin-1"))
    assert ("not UTF-8" if text == "\xff" else "invalid JSON") in error_message(
        profile_path
    )


@pytest.mark.parametrize("text", ["[]", "3", "{}", '{"pairs": {}}'])
def test_rejects_unrelated_json(profile_path, text):
    profile_path.write_text(text)
    assert "not a machine profile" in error_message(profile_path)


@pytest.mark.parametrize("version", [0, 2, "new"])
def test_rejects_other_schema_version(profile_path, version):
    content = json.loads(profile_path.read_text()) | {"dsgd_profile": version}
    profile_path.write_text(json.dumps(content | {"new": 1}))
    assert f"schema version {version!r}" in error_message(profile_path)


def test_rejects_damaged_profile_with_the_key(profile_path):
    content = json.loads(profile_path.read_text())
    del content["pairs"]["near"]["put"]["rate"]
    profile_path.write_text(json.dumps(content))
    assert "rate" in error_message(profile_path)


def test_rejects_missing_operation(profile_path):
    content = json.loads(profile_path.read_text())
    del content["pairs"]["near"]["put"]
    profile_path.write_text(json.dumps(content))
    assert "put" in error_message(profile_path)


def test_rejects_more_ranks_per_node_than_measured():
    with pytest.raises(ConfigError, match="4 ranks per node, fewer than the 5"):
        make_profile(far=True).network(100, ranks_per_node=5)


def test_single_node_profile_cannot_model_several_nodes():
    assert make_profile().network(4).ranks_per_node == 4
    with pytest.raises(ConfigError, match="on one node with 4 ranks"):
        make_profile().network(5)
    with pytest.raises(ConfigError, match="on one node"):
        make_profile().network(4, ranks_per_node=2)
    assert make_profile(far=True).network(1000).ranks_per_node == 4


def test_message_cost_matches_the_measurement():
    spec = make_profile(far=True).network(8)
    for link, factor in ((spec.intra_node, 1.0), (spec.inter_node, 10.0)):
        assert link.overhead == 1e-7
        assert link.latency + link.overhead == pytest.approx(factor * 1e-6)
        assert link.bandwidth == 1e9
    network = Interconnect(spec, 8)
    nbytes = 1_000_000
    assert network.message(0, 1, nbytes, 0.0)[1] == pytest.approx(1e-6 + 8e-3)
    assert network.message(0, 4, nbytes, 0.0)[1] == pytest.approx(1e-5 + 8e-3)


def test_latency_is_zero_if_overhead_exceeds_the_message_time():
    slow = operations() | {"send_receive": make_timings(1e-6, 1e9, overhead=5e-6)}
    link = structs.replace(make_profile(), pairs={"near": slow}).network(4).intra_node
    assert (link.overhead, link.latency) == (1e-6, 0.0)


@pytest.mark.parametrize(
    ("ours", "theirs"),
    [
        ("put", "put"),
        ("get", "get"),
        ("accumulate", "accumulate"),
        ("fetch", "get_accumulate"),
    ],
)
def test_operation_cost_matches_the_measurement(ours, theirs):
    network = Interconnect(make_profile().network(4), 4)
    line = operations()[theirs]
    nbytes = 1_000_000
    expected = line.seconds + 8 * nbytes / line.rate
    assert network.operation(ours, 0, 1, nbytes, 0.0) == pytest.approx(expected)


def test_atomic_cost_is_the_mean_of_both_atomics():
    network = Interconnect(make_profile().network(4), 4)
    assert network.operation("word", 0, 1, 8, 0.0) == pytest.approx(6.5e-6)


@pytest.mark.parametrize(("ranks", "line"), [(2, 2), (3, 2), (4, 4)])
def test_allreduce_uses_the_nearest_smaller_rank_count(ranks, line):
    network = Interconnect(make_profile().network(ranks), ranks)
    actual = sum(network.collective("all-reduce", 1_000_000, 0, 0.0))
    took = make_profile().allreduce[line]
    assert actual == pytest.approx(took.seconds + 8e6 / took.rate)


@pytest.mark.parametrize(
    ("verdict", "progress"),
    [("passive", "hardware"), ("needs-progress", "thread"), ("none", "none")],
)
def test_progress_source_follows_the_inter_node_measurement(verdict, progress):
    assert make_profile(far=True, verdict=verdict).network(8).progress == progress
    assert make_profile(verdict=verdict).network(4).progress == "hardware"


def test_update_throughput_comes_from_the_largest_size():
    took = structs.replace(make_timings(1e-6, 1e9), medians=(1e-6, 4e-6))
    profile = structs.replace(make_profile(), updates={"update": took})
    spec = profile.network(4).update
    assert (spec.rate, spec.busy_rate) == (pytest.approx(8 * 1024 / 4e-6), 0.0)
    assert not make_profile().network(4).update.rate, "earlier profiles lack it"


def test_uses_fitted_contention_and_cpu_cost_on_request(profile_path):
    sharing = machine_profile.Contention(2, 1024, {}, 1.5, 0.8, cpu_rate=3e9)
    structs.replace(make_profile(far=True), sharing=sharing).write(profile_path)
    study = networks.with_simulated_network(
        read_study(SMOKE), Cluster(str(profile_path))
    )
    for each, rate in (
        (study, 0.0),
        (networks.with_cpu_cost(study, Cluster(str(profile_path))), 3e9),
    ):
        spec = each.trials[0].network
        assert spec is not None
        assert (spec.duplex, spec.crowded, spec.cpu_rate) == (1.5, 0.8, rate)


def test_reads_the_oldest_profile_format(profile_path):
    profile_path.write_bytes(lzma.decompress(FIRST_PROFILE.read_bytes()))
    written = json.loads(profile_path.read_text())
    assert not {"updates", "sharing", "codecs"} & set(written)
    spec = (
        networks.with_simulated_network(read_study(SMOKE), Cluster(str(profile_path)))
        .trials[0]
        .network
    )
    assert spec is not None
    assert spec.inter_node.bandwidth == written["pairs"]["far"]["send_receive"]["rate"]
    assert (spec.ranks_per_node, spec.model, spec.update.rate) == (2, "flows", 0.0)


@pytest.mark.parametrize(("per_node", "ports"), [(1, (1.5, 0.8)), (2, (2.0, 1.0))])
def test_estimates_contention_from_rings_with_one_rank_per_node(per_node, ports):
    """A NIC with a duplex factor of 1.5 carries 0.75 of its bandwidth each way.

    On a ring, contention leaves 0.8 of that, shared by two messages in each direction.
    """
    profile = make_profile(far=True)
    each_way = 0.75 * profile.pairs["far"]["send_receive"].rate
    rings = {2: make_timings(1e-6, each_way), 4: make_timings(1e-6, 0.8 * each_way / 2)}
    profile = structs.replace(profile, ranks_per_node=per_node, neighborhood=rings)
    spec = profile.network(4)
    assert (spec.duplex, spec.crowded) == pytest.approx(ports)


def test_cpu_cost_needs_a_measurement(profile_path):
    for profile in (None, "ethernet-10", str(profile_path)):
        with pytest.raises(ConfigError, match="probed on several nodes, or set"):
            networks.with_cpu_cost(read_study(SMOKE), Cluster(profile))

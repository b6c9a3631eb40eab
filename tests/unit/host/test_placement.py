"""Rank placement: formatting of core sets, shared cores, and the placement summary."""

import json

import msgspec
import pytest

from dsgd_bench.host import identity, placement
from dsgd_bench.host.identity import HostIdentity
from dsgd_bench.host.placement import (
    LocalPlacement,
    combine_placements,
    format_cpu_list,
    oversubscribed_ranks,
    parse_cpu_list,
)


@pytest.mark.parametrize(
    ("numbers", "text"),
    [
        (set(), ""),
        ({3}, "3"),
        ({0, 1, 2, 3, 8}, "0-3,8"),
        ({5, 1, 2, 9, 10}, "1-2,5,9-10"),
    ],
)
def test_formats_cpu_lists_as_the_kernel_does(numbers, text):
    assert format_cpu_list(numbers) == text
    assert parse_cpu_list(text) == numbers


@pytest.mark.parametrize(
    ("cores", "threads", "sharing"),
    [
        ([{0}, {1}, {2}], None, set()),
        ([{0, 1}, {0, 1}], None, set()),  # two unpinned ranks on two cores
        ([{0, 1}, {0, 1}, {0, 1}], None, {0, 1, 2}),
        ([{0}, {0}, {0, 1, 2, 3}], None, {0, 1}),  # idle cores do not help pinned ranks
        ([{0}, {1}, {0, 1}], None, {0, 1, 2}),
        ([{0, 1}, {2, 3}], [2, 2], set()),
        ([{0, 1}, {2, 3}], [2, 3], {1}),
    ],
)
def test_detects_more_threads_than_cores(cores, threads, sharing):
    assert oversubscribed_ranks(cores, threads) == sharing


def make_placement(
    host: str, cores: str, gpu: str = "", *, emulated: bool = False
) -> LocalPlacement:
    return LocalPlacement(
        host=host, cpus=cores, cores=cores, threads=1, gpu=gpu, emulated=emulated
    )


def test_counts_ranks_per_node_and_marks_oversubscribed_ones():
    places = combine_placements(
        [
            make_placement("a", "0"),
            make_placement("b", "0"),
            make_placement("a", "1"),
            make_placement("b", "0"),
        ]
    )
    assert [p.node for p in places] == [0, 1, 0, 1]
    assert [p.node_rank for p in places] == [0, 0, 1, 1]
    assert [p.node_ranks for p in places] == [2, 2, 2, 2]
    assert [p.shares for p in places] == [False, True, False, True]
    assert (
        placement.summarize(places)
        == "2 ranks on each of 2 nodes, 2 of which share cores"
    )


def test_emulated_hosts_share_cores():
    apart = [
        make_placement("a", "0", emulated=True),
        make_placement("b", "1", emulated=True),
    ]
    assert not any(p.shares for p in combine_placements(apart))
    same = [
        make_placement("a", "0", emulated=True),
        make_placement("b", "0", emulated=True),
    ]
    assert all(p.shares for p in combine_placements(same))


def test_node_description_groups_ranks_with_the_same_binding():
    places = combine_placements(
        [
            make_placement("a", "0-3"),
            make_placement("a", "0-3"),
            make_placement("b", "0", gpu="1"),
        ]
    )
    assert placement.describe_nodes(places) == {
        "a": "ranks 0-1 on cpus 0-3",
        "b": "rank 2 on cpus 0, GPU 1",
    }


def test_gpu_description_has_the_pci_address(tmp_path):
    for address, name in (("0000:1b:00.0", "GPU-aa"), ("0000:1c:00.0", "GPU-bb")):
        (tmp_path / address).mkdir()
        text = f"Model: \t X\nGPU UUID: \t {name}\n"
        (tmp_path / address / "information").write_text(text)
    assert placement.describe_gpus("1", tmp_path) == "1 at 0000:1c:00.0"
    assert placement.describe_gpus("GPU-aa,7", tmp_path) == "GPU-aa at 0000:1b:00.0, 7"
    assert placement.describe_gpus("", tmp_path) == ""


def test_local_placement_describes_this_process(monkeypatch):
    monkeypatch.setenv("OMP_NUM_THREADS", "3")
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    result = placement.local_placement("me")
    assert result.host == "me"
    assert result.threads == 3
    assert parse_cpu_list(result.cpus) == placement.allowed_cpus()
    assert parse_cpu_list(result.cores) <= parse_cpu_list(result.cpus) | {
        placement.core_of(cpu) for cpu in placement.allowed_cpus()
    }


def test_placements_round_trip_through_provenance():
    places = combine_placements(
        [make_placement("a", "0-3"), make_placement("b", "0", gpu="1")]
    )
    written = json.loads(json.dumps(msgspec.to_builtins(places)))
    assert written[1] == {
        "host": "b",
        "cpus": "0",
        "cores": "0",
        "quotas": {},
        "threads": 1,
        "kernel": "",
        "gpu": "1",
        "emulated": False,
        "node": 1,
        "node_rank": 0,
        "node_ranks": 1,
        "shares": False,
    }
    assert placement.from_provenance(written) == places
    for each in written:  # the format of the earliest versions
        del each["quotas"], each["kernel"]
    assert placement.from_provenance(written) == places


def test_simulated_ranks_have_no_placement():
    assert placement.from_provenance(None) == []


@pytest.mark.parametrize("written", ["node1", [1, 2], [{"host": "node1"}]])
def test_rejects_malformed_placements(written):
    with pytest.raises(msgspec.ValidationError):
        placement.from_provenance(written)


@pytest.mark.parametrize(
    ("quotas", "threads", "sharing", "cores"),
    [
        ([{"job": 0.5}, {"job": 0.5}], [1, 1], {0, 1}, 0.5),
        ([{"job": 2.0}, {"job": 2.0}], [1, 1], set(), 2),
        ([{"job": 2.0}, {"job": 2.0}], [2, 1], {0, 1}, 2),
        ([{"a": 1.0}, {"b": 0.5}], [1, 1], {1}, 1.5),
        ([{"a": 1.0, "job": 1.5}, {"b": 1.0, "job": 1.5}], [1, 1], {0, 1}, 1.5),
        ([{}, {"b": 0.25}], [1, 1], {1}, 4),
    ],
)
def test_ranks_oversubscribe_a_shared_cpu_quota(quotas, threads, sharing, cores):
    allowed = [{0, 1, 2, 3}] * 2
    assert placement.oversubscribed_ranks(allowed, threads, quotas) == sharing
    assert placement.usable_cores(allowed, quotas) == cores


def placement_on(host, kernel, cores="0-1"):
    return LocalPlacement(
        host=host, kernel=kernel, cpus=cores, cores=cores, threads=1, gpu=""
    )


def test_machines_with_the_same_name_share_no_cores():
    known = [HostIdentity("node", "1")] * 2 + [HostIdentity("node", "2")] * 2
    names = identity.unique_names(known)
    places = combine_placements(
        [
            placement_on(name, host.kernel)
            for name, host in zip(names, known, strict=True)
        ]
    )
    assert [p.node for p in places] == [0, 0, 1, 1]
    assert [p.node_rank for p in places] == [0, 1, 0, 1]
    assert not any(p.shares for p in places)


def test_containers_on_one_kernel_are_separate_hosts_that_share_cores():
    places = combine_placements(
        [placement_on("c1", "1", "0"), placement_on("c2", "1", "0")]
    )
    assert [p.node for p in places] == [0, 1]
    assert all(p.shares for p in places)

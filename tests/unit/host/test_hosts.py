"""Detection of ranks on the same node, and matching of host names."""

import os

import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.host import identity
from dsgd_bench.host.identity import HostIdentity
from dsgd_bench.host.links import HostLinks
from dsgd_bench.host.placement import LocalPlacement, combine_placements
from dsgd_bench.io import trial_folder
from dsgd_bench.spec.machine import LinksSpec, Machine
from dsgd_bench.study import lock
from dsgd_bench.study.rank_process import check_links

NODE, SAME_NAME_NODE = (
    HostIdentity("node", "boot-1", "time:[1]"),
    HostIdentity("node", "boot-2", "time:[1]"),
)
TIME_SHIFTED_NODE = HostIdentity("node", "boot-1", "time:[2]")


def test_two_machines_of_one_name_are_two_hosts_with_two_clocks():
    assert identity.unique_names([NODE, SAME_NAME_NODE, NODE, SAME_NAME_NODE]) == [
        "node",
        "node (2)",
        "node",
        "node (2)",
    ]
    assert identity.clock_indices([NODE, SAME_NAME_NODE, NODE, SAME_NAME_NODE]) == [
        0,
        1,
        0,
        1,
    ]


def test_a_time_namespace_is_one_host_and_another_clock():
    assert identity.unique_names([NODE, TIME_SHIFTED_NODE]) == ["node", "node"]
    assert identity.clock_indices([NODE, TIME_SHIFTED_NODE, NODE]) == [0, 1, 0]


def test_where_the_kernel_is_unknown_all_clocks_are_compared():
    nameless = HostIdentity("node")
    assert identity.clock_indices([nameless, nameless]) == [0, 1]
    assert identity.unique_names([nameless, nameless]) == ["node", "node"]


def test_this_process_shares_a_clock_with_itself():
    assert identity.clock_indices([identity.local_host(), identity.local_host()]) == [
        0,
        0,
    ]


def placement_on(host, kernel, cores="0-1"):
    return LocalPlacement(
        host=host, kernel=kernel, cpus=cores, cores=cores, threads=1, gpu=""
    )


def test_machines_of_one_name_are_two_nodes_and_share_no_core():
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


def test_containers_on_one_kernel_are_hosts_of_their_own_that_share_cores():
    places = combine_placements(
        [placement_on("c1", "1", "0"), placement_on("c2", "1", "0")]
    )
    assert [p.node for p in places] == [0, 1]
    assert all(p.shares for p in places)


@pytest.mark.parametrize(
    ("user_name", "name", "matches"),
    [
        ("node3", "node3", True),
        ("NODE3", "node3", True),
        ("node3", "Node3.cluster.org", True),
        ("node3.cluster.org.", "node3", True),
        ("node3.a.org", "node3.b.org", False),
        ("node3", "node33", False),
        ("node", "node (2)", True),
        ("", "node", False),
    ],
)
def test_a_name_means_a_host_whatever_its_case_and_domain(user_name, name, matches):
    assert identity.matches_host(user_name, name) is matches


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ("", []),
        ("n1", ["n1"]),
        ("n[01-03,7],login", ["n01", "n02", "n03", "n7", "login"]),
        ("r[1-2]-x", ["r1-x", "r2-x"]),
        ("n[0-99999999999]", ["n0-99999999999"]),
    ],
)
def test_a_list_of_nodes_is_read_as_slurm_writes_it(text, names):
    assert identity.expand_host_list(text) == names


def machine_with_links(*names):
    return Machine(links=LinksSpec(bandwidth=1e9, hosts=dict.fromkeys(names, 1e8)))


def test_links_of_a_host_that_no_rank_is_on_are_refused(monkeypatch):
    monkeypatch.delenv("SLURM_JOB_NODELIST", raising=False)
    check_links(
        machine_with_links("HOST1", "host2.site.org"), ["host1.site.org", "host2"]
    )
    with pytest.raises(ConfigError, match=r"lists host3, but .* host1, host2:"):
        check_links(machine_with_links("host1", "host3"), ["host1", "host1", "host2"])
    monkeypatch.setenv("SLURM_JOB_NODELIST", "host[1-4]")  # host3 is allocated but idle
    check_links(machine_with_links("host3"), ["host1", "host2"])


def test_the_rates_of_links_are_those_of_the_hosts_that_are_meant():
    links = HostLinks(
        ("a.x.org", "b.x.org", "c"), 1e9, {"B": 1e8, "C.x.org": 1e7, "d": 1}
    )
    assert links.label == "1 Gbit/s, b.x.org 100 Mbit/s, c 10 Mbit/s"
    assert links.unknown == ["d"]
    assert links.apart(1e6 / 8)[0].tolist() == pytest.approx([0.0, 0.01, 0.1])
    both = HostLinks(("b.x.org", "b.y.org"), 1e9, {"b": 1e8, "b.x.org": 1e7})
    assert both.label == "1 Gbit/s, b.x.org 10 Mbit/s, b.y.org 100 Mbit/s"


def test_a_process_number_of_another_container_says_nothing_of_its_life(
    tmp_path, monkeypatch
):
    """The PID does not exist here, but is valid in the owner's PID namespace."""
    lease = tmp_path / trial_folder.LEASE
    with monkeypatch.context() as there:
        there.setattr(identity, "read_namespace", lambda _: "pid:[1]")
        there.setattr(os, "getpid", lambda: 2**22 + 1)
        lease.write_text(lock._current_owner().to_json())
    assert lock._owner_may_be_alive(lease, has_host_lock=False)
    assert not lock._owner_may_be_alive(lease, has_host_lock=True)

"""Host identity, shared clocks, and matching of host names."""

import pytest

from dsgd_bench.host import identity
from dsgd_bench.host.identity import HostIdentity

NODE, SAME_NAME_NODE = (
    HostIdentity("node", "boot-1", "time:[1]"),
    HostIdentity("node", "boot-2", "time:[1]"),
)

TIME_SHIFTED_NODE = HostIdentity("node", "boot-1", "time:[2]")


def test_machines_with_the_same_name_are_distinct_hosts_and_clocks():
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


def test_time_namespace_is_the_same_host_with_another_clock():
    assert identity.unique_names([NODE, TIME_SHIFTED_NODE]) == ["node", "node"]
    assert identity.clock_indices([NODE, TIME_SHIFTED_NODE, NODE]) == [0, 1, 0]


def test_each_rank_has_its_own_clock_without_a_boot_id():
    nameless = HostIdentity("node")
    assert identity.clock_indices([nameless, nameless]) == [0, 1]
    assert identity.unique_names([nameless, nameless]) == ["node", "node"]


def test_this_process_shares_a_clock_with_itself():
    assert identity.clock_indices([identity.local_host(), identity.local_host()]) == [
        0,
        0,
    ]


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
def test_host_names_match_regardless_of_case_and_domain(user_name, name, matches):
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
def test_expands_slurm_host_lists(text, names):
    assert identity.expand_host_list(text) == names

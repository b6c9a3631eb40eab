"""Host lists in Slurm's syntax."""

import pytest

from dsgd_bench.host.identity import expand_host_list
from dsgd_bench.io.hostlist import format_hostlist, locate_hosts


@pytest.mark.parametrize(
    ("hosts", "expected"),
    [
        ("", ""),
        ("node05 node05", "node05"),
        ("node01 node02 node03 node07", "node[01-03,07]"),
        ("n2 n4 n1 n3", "n[2,4,1,3]"),
        ("n9 n10 n011 n012", "n[9-10,011-012]"),
        ("r1n1 r1n2 login r2n1 r1n3", "r1n[1-2],login,r2n1,r1n3"),
        ("a1.site a2.site 1 2 <b>1 <b>2", "a1.site,a2.site,1,2,<b>1,<b>2"),
    ],
)
def test_a_host_list_expands_to_its_hosts_in_order(hosts, expected):
    assert format_hostlist(hosts.split()) == expected
    assert expand_host_list(expected) == list(dict.fromkeys(hosts.split()))


def test_a_sentence_says_that_a_name_is_a_host():
    assert locate_hosts(["vm", "vm"]) == " on host vm"
    assert locate_hosts(["node2", "node1"]) == " on hosts node[1-2]"
    assert locate_hosts([]) == ""

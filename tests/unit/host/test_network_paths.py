"""The network that the hosts' counters show."""

from math import nan

import pytest

from dsgd_bench.host.network_paths import PATH_COUNTERS, identify_network

CASES = {
    "InfiniBand": ((1e3, 1e6, nan), ("RDMA", False)),
    "only packets are counted": ((0, nan, 300), ("RDMA", False)),
    "Ethernet": ((1e6, nan, nan), ("TCP", False)),
    "fallback to TCP": ((1e6, 1e3, nan), ("TCP", True)),
    "fallback to an uncounted device": ((0, nan, 0), (None, True)),
    "a file system uses the other network": ((1e6, 1e6, nan), (None, False)),
    "a file system beside Slingshot": ((1e9, nan, nan), (None, False)),
    "no counters": ((nan, nan, nan), (None, False)),
}


@pytest.mark.parametrize(("counters", "expected"), CASES.values(), ids=CASES)
def test_two_hosts_send_a_megabyte_each(counters, expected):
    hosts = [dict(zip(PATH_COUNTERS, counters, strict=True))] * 2
    assert identify_network(hosts, 2e6) == expected
    assert identify_network(hosts, 100) == (None, False)

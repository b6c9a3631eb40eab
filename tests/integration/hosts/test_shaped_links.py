"""Ranks on several hosts: traffic volume, bandwidth and RMA progress."""

import math

import numpy as np
import pytest

from dsgd_bench.fabric.traffic_patterns import TRAFFIC_PATTERNS
from tests.integration.hosts.virtual_hosts import ROOT, start_hosts

MIB = 2**20
RATE = 200e6
"""Bandwidth of the hosts' links, in bit/s."""
PAYLOAD = 3948 / 4014
"""Payload fraction of a frame: a 4000-byte packet has 52 bytes of IP, TCP and timestamp
headers, and Ethernet adds 14 bytes.
"""


@pytest.fixture(scope="module")
def averaged(all_hosts, tmp_path_factory):
    """Return the results of four ranks that averaged a 4 MiB vector."""
    start_hosts(all_hosts, "-n", 4, "--bandwidth", "200mbit")
    return all_hosts.answer(tmp_path_factory.mktemp("met"), "meet", 4 * MIB)


@pytest.mark.ci
def test_all_reduce_traffic_crosses_the_links(averaged):
    hosts = [f"host{number}" for number in (1, 2, 3, 4)]
    assert [rank["host"] for rank in averaged] == hosts
    for rank in averaged:
        assert rank["nodes"] == hosts
        assert rank["mean"] == [1.5, 1.5]
        # With any algorithm, each rank must send at least one full vector.
        assert rank["sent"] > 4 * MIB
        assert rank["received"] > 4 * MIB
    # The total is at least 2(n - 1) vectors, and at most that of an all-to-all.
    sent = PAYLOAD * sum(rank["sent"] for rank in averaged)
    assert 6 * 4 * MIB < sent < 1.05 * 12 * 4 * MIB


def test_raw_mpi_traffic_matches_its_pattern(job):
    ranks = job("bare", 2 * MIB)
    chosen_by_the_library = {"all-reduce"}
    for name in TRAFFIC_PATTERNS.keys() - chosen_by_the_library:
        models = TRAFFIC_PATTERNS[name].models(4)
        counted = np.array([rank[name] for rank in ranks]) * PAYLOAD / (2 * MIB)
        # control words and TCP retransmissions add at most 20 %
        assert np.round(counted[:, 0]).tolist() == models.sum(axis=1).tolist(), name
        assert np.round(counted[:, 1]).tolist() == models.sum(axis=0).tolist(), name


def test_chunked_put_of_a_long_vector_arrives_intact(job):
    assert job("put_around", 300_001) == [[], [], [], []]


def test_emulated_hosts_are_detected_as_oversubscribed(averaged):
    assert all(rank["crowded"] for rank in averaged)


def test_measured_clock_offsets_are_zero_within_their_error(averaged):
    first, *others = averaged
    assert first["offset"] == [0.0, 0.0]
    for rank in others:
        offset, error = rank["offset"]
        assert abs(offset) <= error  # all hosts share one clock
        assert 0.0 < error < 0.1


def rate(seconds, nbytes):
    """Return the wire bandwidth in bit/s from the best time, to discount CPU load."""
    return 8 * 2 * nbytes / PAYLOAD / min(seconds)


def test_link_is_no_faster_than_its_configured_bandwidth(job):
    """A busy machine lowers the rate; `test_script.py` checks the configured value."""
    first, _, third, _ = job("there_and_back", 2 * MIB, 12)
    for seconds in (first, third):  # the initiators time the round trip
        assert rate(seconds, 2 * MIB) < 1.1 * RATE


def test_slow_link_affects_only_its_own_traffic(hosts, job):
    hosts.script("shape", "host3", "20mbit")
    first, _, slow, _ = job("there_and_back", MIB, 8)
    assert rate(slow, MIB) < 1.1 * RATE / 10 < rate(first, MIB) < 1.1 * RATE


# --- progress

BUSY = 0.5
OPERATIONS = {"put", "get", "accumulate", "fetch_and_op"}


def preflight(job, mode):
    """Return the preflight results for a busy remote target, by operation name."""
    result = job("answering", mode, BUSY, ranks=2)
    assert result[0] == result[1]
    assert set(result[0]["pairs"]) == {"other_node"}
    operations = result[0]["pairs"]["other_node"]["operations"]
    assert set(operations) == OPERATIONS
    return result[0]["thread"], operations


def test_rma_blocks_on_a_busy_target_without_a_progress_thread(job):
    thread, operations = preflight(job, "none")
    assert not thread
    for name, result in operations.items():
        assert result["verdict"] == "waits", name
        assert result["seconds"] > 0.6 * BUSY, name


def test_rma_completes_in_milliseconds_with_a_progress_thread(job):
    thread, operations = preflight(job, "thread")
    assert thread
    for name, result in operations.items():
        assert result["verdict"] == "passive", name
        assert result["seconds"] < BUSY / 10, name


def test_preflight_detects_that_a_progress_thread_is_needed(job):
    thread, operations = preflight(job, "auto")
    assert thread
    for name, result in operations.items():
        assert result["verdict"] == "with-thread", name
        assert result["seconds_without_thread"] > 10 * result["seconds"], name
        assert math.isfinite(result["seconds"])


@pytest.mark.timeout(300)
def test_exchanges_lose_no_data_over_tcp(hosts, tmp_path):
    """Run the replica, inbox and fabric tests over TCP.

    Reusing a buffer too early loses a message between hosts, but goes unnoticed on a
    single host.
    """
    for name in ("host1", "host2", "host3", "host4"):
        hosts.script("shape", name, "none")
    log = tmp_path / "log.txt"
    tests = [
        "unit/exchanges/pairwise/test_replicas.py",
        "unit/exchanges/gossip/test_inbox.py",
    ]
    tests += ["unit/exchanges/gossip/test_latest_mailbox.py"]
    tests += ["integration/mpi/test_fabric.py"]
    arguments = ["-m", "pytest", "--with-mpi"]
    arguments += [str(ROOT / "tests" / name) for name in tests]
    # Testing every graph would take minutes. The preflight is tested above.
    arguments += ["-k", "not mpi-1 and not many_exchanges and not preflight"]
    arguments += [f"--rootdir={ROOT}"]
    # takes half a minute on an idle machine, and minutes on a busy one
    status = hosts.start(3, arguments, log, seconds=280)
    output = log.read_text()
    assert status == 0, output[-4000:]
    assert "passed" in output

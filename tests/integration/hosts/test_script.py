"""The hosts.sh script: setup, repeated setup and cleanup."""

import subprocess
from pathlib import Path

import pytest

from tests.integration.hosts.virtual_hosts import (
    EXIT_UNSUPPORTED,
    ROOT,
    SCRIPT,
    Hosts,
    eventually,
    start_hosts,
)


@pytest.fixture
def two_hosts(all_hosts: Hosts):
    """Provide two hosts whose prefix differs from the one that other tests use."""
    hosts = Hosts(f"{all_hosts.prefix}x-")
    start_hosts(hosts, "-n", 2, "--bandwidth", "100mbit", "--slow", "host2=10mbit")
    yield hosts
    hosts.script("down")


def devices() -> set[str]:
    return {path.name for path in Path("/sys/class/net").iterdir()}


def configured() -> list[Path]:
    return sorted(Path("/etc/netns").iterdir())


def rates(hosts: Hosts) -> dict[str, str]:
    lines = [line.split() for line in hosts.script("status").splitlines()[1:]]
    return {name: rate for name, _, rate, *_ in lines}


def test_hosts_have_the_requested_bandwidths(two_hosts):
    assert rates(two_hosts) == {"host1": "100Mbit", "host2": "10Mbit", "ctl": "none"}
    two_hosts.script("shape", "host2", "50mbit")
    two_hosts.script("shape", "host1", "none")
    assert rates(two_hosts) == {"host1": "none", "host2": "50Mbit", "ctl": "none"}


def test_repeated_up_only_changes_the_bandwidths(two_hosts):
    before = two_hosts.namespaces()
    two_hosts.script("up", "-n", 2, "--bandwidth", "1gbit")
    assert two_hosts.namespaces() == before
    assert rates(two_hosts) == {"host1": "1Gbit", "host2": "1Gbit", "ctl": "none"}
    assert "run down before" in two_hosts.script("up", "-n", 3, check=False)


def test_each_host_has_its_own_name_boot_id_and_network(two_hosts):
    look = "hostname; cat /proc/sys/kernel/random/boot_id; ls /sys/class/net /dev/shm"
    seen = [
        two_hosts.script("run", host, "sh", "-c", look) for host in ("host1", "host2")
    ]
    name, boot, *rest = seen[0].split()
    assert name == "host1"
    assert boot != Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    assert {"eth0", "lo"} <= set(rest)
    assert seen[1].split()[:2] != [name, boot]


def test_rsh_ignores_ssh_options_and_joins_arguments(two_hosts):
    arguments = (
        "-x",
        "-o",
        "BatchMode=yes",
        "10.99.0.2",
        "echo $HOSTNAME;",
        "hostname",
    )
    assert two_hosts.script("rsh", *arguments).split()[-1] == "host2"


def test_down_kills_processes_and_removes_everything(all_hosts):
    own = Hosts(f"{all_hosts.prefix}y-")
    before = devices(), configured()
    start_hosts(own, "-n", 1)
    assert (devices(), len(own.namespaces())) == (before[0], 3)
    with subprocess.Popen(
        [SCRIPT, "--prefix", own.prefix, "run", "host1", "sleep", "100"]
    ) as sleeper:
        assert eventually(lambda: sleeper.pid in own.processes())
        own.script("down")
        assert sleeper.wait(20) != 0
    assert own.namespaces() == []
    assert (devices(), configured()) == before
    own.script("down")  # a no-op is not an error


@pytest.mark.parametrize(
    ("arguments", "output"),
    [
        (["shape", "host9", "1mbit"], "there is no host host9: choose one of ctl"),
        (["shape", "host1", "fast"], "'fast' is not a valid bandwidth"),
        (["up", "-n", "many"], "'many' is not a valid number of hosts"),
        (["up", "--slow", "host1"], "'host1' is not HOST=RATE"),
        (["up", "--color"], "unknown option '--color'"),
        (["run", "host1"], "run HOST COMMAND"),
    ],
)
def test_invalid_arguments_give_a_one_line_error(all_hosts, arguments, output):
    done = all_hosts.attempt(*arguments)
    assert output in done.stdout
    assert done.stdout.count("\n") == 1
    assert done.returncode == 2


def test_reports_that_root_is_required(all_hosts):
    if not ROOT.stat().st_mode & 0o005:
        pytest.skip("others may not read this folder")
    done = all_hosts.attempt("up", user=65534, group=65534, extra_groups=[])
    assert done.returncode == EXIT_UNSUPPORTED
    assert done.stdout == "hosts.sh: network namespaces need root\n"


@pytest.mark.parametrize(
    ("rate", "held"), [("200mbit", 2**19), ("1gbit", 2_500_000), ("none", 2**22)]
)
def test_socket_buffers_are_limited_on_slow_links(hosts, rate, held):
    hosts.script("shape", "host2", rate)
    output = hosts.script("run", "host2", "cat", "/proc/sys/net/ipv4/tcp_wmem")
    assert int(output.split()[-1]) == held

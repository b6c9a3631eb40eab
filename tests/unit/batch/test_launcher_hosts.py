"""The hosts of ``mpiexec`` under other batch systems, and the throttle that follows."""

import pytest

from dsgd_bench.batch.launcher_hosts import HOST_VARIABLES, place_ranks
from dsgd_bench.config import read_study
from dsgd_bench.config.cells import throttle
from dsgd_bench.spec.machine import UNSET, Machine
from dsgd_bench.study import allocation

STUDY = {
    "study": {"ranks": 3, "budget": {"epochs": 1}},
    "problem": {"kind": "mlp"},
    "compute": {"mode": "emulated", "seconds": 0.01},
    "algorithm": {"kind": "allreduce"},
    "large_messages": {},
}


def is_throttled(machine=None, rank_nodes=(), changes=()):
    study = read_study(STUDY, changes, allocation=[3])
    study = throttle.with_throttle(study, machine or Machine(), rank_nodes)
    return any(trial.slowdown.links.bandwidth for trial in study.trials)


def format_hosts(name, slots, folder):
    """Return a variable's value for a job with these slots on each host."""
    names = [host for host, count in slots.items() for _ in range(count)]
    if name == "LSB_HOSTS":
        return " ".join(names)
    if name == "LSB_MCPU_HOSTS":
        return " ".join(f"{host} {count}" for host, count in slots.items())
    if name == "PE_HOSTFILE":
        names = [f"{host} {count} all.q UNDEFINED" for host, count in slots.items()]
    (folder / "hosts").write_text("\n".join(names) + "\n")
    return str(folder / "hosts")


@pytest.mark.parametrize("name", HOST_VARIABLES)
def test_only_ranks_on_one_listed_host_are_throttled(name, monkeypatch, tmp_path):
    for slots, expected in [
        ({"a": 1, "b": 1}, False),
        ({"a": 2, "b": 2}, False),
        ({"a": 3, "b": 3}, True),
        ({"a": 1}, True),
    ]:
        monkeypatch.setenv(name, format_hosts(name, slots, tmp_path))
        assert is_throttled() == expected
    trial = read_study(STUDY).trials[0]
    assert allocation.count_launched_nodes(trial, Machine()) is None


def test_the_launcher_and_the_machine_file_overrule_the_job(monkeypatch):
    monkeypatch.setenv("LSB_MCPU_HOSTS", "a 4 b 4")
    assert not is_throttled(Machine(launcher=("mpiexec", "-ppn", "1", "-n", "{ranks}")))
    monkeypatch.setenv("LSB_MCPU_HOSTS", "a 1 b 1")
    assert not is_throttled(changes={"study.nodes": 1})
    assert is_throttled(Machine(env={"LSB_MCPU_HOSTS": UNSET}))


@pytest.mark.parametrize("name", ["PBS_NODEFILE", "LSB_MCPU_HOSTS"])
def test_an_unreadable_list_is_not_taken_for_one_host(name, monkeypatch):
    monkeypatch.setenv(name, "missing")
    assert not is_throttled()


@pytest.mark.parametrize(("nodes", "expected"), [("aaabbb", True), ("ababab", False)])
def test_an_mpi_job_follows_its_lowest_ranks(nodes, expected):
    assert is_throttled(rank_nodes=nodes) == expected


@pytest.mark.parametrize(
    ("text", "layout"),
    [
        ("node1:8\nnode2:8\n", (3,)),
        ("node1:2:ifhn=ib0 # first\r\nnode2:2\r\n", (2, 1)),
        ("node1 slots=4 max_slots=8\nnode2 slots=4\n", (3,)),
        ("node1 max_slots=8\nnode2\n", (2, 1)),
        ("node1:0\nnode2:1\n", (3,)),
        ("", ()),
    ],
)
@pytest.mark.parametrize("option", ["", "-f", "--hostfile"])
def test_a_host_file_fills_its_slots(text, layout, option, monkeypatch, tmp_path):
    path = tmp_path / "hosts"
    path.write_text(text)
    machine = Machine(launcher=("mpiexec", option, str(path), "-n", "{ranks}"))
    if not option:
        monkeypatch.setenv("HYDRA_HOST_FILE", str(path))
        machine = Machine()
    assert place_ranks(machine, 3) == layout
    assert is_throttled(machine) == (len(layout) == 1)


@pytest.mark.parametrize(
    ("hosts", "per_node", "nodes"),
    [("a:4,b:4", 0, 1), ("a,b", 0, 2), ("a:4,b:4", 2, 2), ("a,b", 4, 1), ("a", 1, 1)],
)
def test_the_plan_follows_the_hosts_of_an_option(hosts, per_node, nodes):
    launcher = "mpiexec", "-hosts", hosts, "-n", "{ranks}"
    machine = Machine(launcher=launcher, ranks_per_node=per_node)
    trial = read_study(STUDY).trials[0]
    assert allocation.count_planned_nodes(trial, machine) == nodes
    assert is_throttled(machine) == (nodes == 1)


def test_ranks_per_node_give_mpiexec_no_second_host():
    assert is_throttled(Machine(ranks_per_node=2))
    assert not is_throttled(Machine(launcher=("run-on", "{ranks}"), ranks_per_node=2))

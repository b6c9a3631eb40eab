"""The way from a request to its trials: shared options, sizes and the cluster."""

from pathlib import Path

import pytest

from dsgd_bench.cli import dispatch
from dsgd_bench.config import read_machine, read_study, shipped
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.io import user_text
from dsgd_bench.spec.request import Request
from dsgd_bench.study.resolution import resolve
from tests.support.processes.fake_slurm import install_fake_slurm
from tests.support.studies.command_requests import parse_request, resolve_command

MACHINE = """\
links.bandwidth = 1e7
[slurm]
template = "mpich.sbatch.j2"
time = "60"
ranks_per_node = 2
"""

SWEEP = "simulate sweep --algorithms adpsgd --slowdowns none --nodes 2"
SMOKE = "smoke --set algorithm.kind=sgp"


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("cluster.toml").write_text(MACHINE)


def list_trials(line):
    return resolve_command(*line.split()).study.trials


def list_options(name):
    parser = dispatch.parser(name)
    command = parser._subparsers._group_actions[0].choices[name]
    return set(command._option_string_actions)


def test_plan_takes_all_options_of_run():
    assert list_options("run") <= list_options("plan")


@pytest.mark.slow
def test_the_file_the_options_and_the_keys_give_a_sweep_the_same_forms():
    descriptions = (
        "--machine cluster.toml",
        "--gpus-per-node 2 --bandwidth 10M",
        "--set network.ranks_per_node=2 --set network.inter_node.bandwidth=1e7",
        "",
    )
    *same, default = (
        {*map(trial_id, list_trials(f"{SWEEP} {x}"))} for x in descriptions
    )
    assert same[0] == same[1] == same[2]
    assert len(same[0]) > len(default)  # slow links need further forms


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("", ("ethernet-25", 2, 1e7)),
        ("--profile nvlink-efa", ("nvlink-efa", 2, 5e6)),
        ("--gpus-per-node 4 --bandwidth 1G", ("ethernet-25", 4, 1e9)),
        ("--set network.ranks_per_node=4", ("ethernet-25", 4, 1e7)),
        ("--set network.preset=ethernet-100", ("ethernet-100", 2, 1e7)),
        ("--set network.inter_node.bandwidth=1e9", ("ethernet-25", 2, 1e9)),
    ],
)
def test_an_option_or_a_key_replaces_only_its_value_of_the_file(options, expected):
    Path("cluster.toml").write_text(f'profile = "ethernet-25"\n{MACHINE}')
    line = f"simulate {SMOKE} --machine cluster.toml --nodes 2 {options}"
    for trial in list_trials(line):
        network = trial.network
        found = network.name, network.ranks_per_node, network.inter_node.bandwidth
        assert (found, trial.mpi_ranks) == (expected, 2 * expected[1])


@pytest.mark.parametrize("command", ["run", "plan", "submit --machine cluster.toml"])
@pytest.mark.parametrize(("ranks", "sizes"), [("3", {3}), ("2,3", {2, 3}), ("6", {6})])
def test_ranks_selects_the_sizes_of_a_study_or_sets_others(command, ranks, sizes):
    text = shipped.study_file("smoke").read_text()
    Path("own.toml").write_text(text.replace("ranks = 4", "ranks = [3, 4]"))
    trials = list_trials(f"{command} own.toml --set algorithm.kind=sgp --ranks {ranks}")
    assert {trial.mpi_ranks for trial in trials} == sizes


@pytest.mark.parametrize("option", ["--nodes 4", "--trials listed.txt"])
def test_ranks_only_selects_among_given_sizes_or_listed_trials(option):
    Path("listed.txt").write_text(trial_id(list_trials(f"plan {SMOKE}")[0]))
    with pytest.raises(ConfigError, match="no trial on 3 ranks"):
        list_trials(f"plan {SMOKE} {option} --ranks 3")


@pytest.mark.parametrize(
    ("option", "is_part"), [("", False), ("--ranks 4", True), ("--nodes 2", True)]
)
def test_named_sizes_add_to_those_of_the_folder(option, is_part):
    assert parse_request(*f"simulate {SMOKE} {option}".split()).is_part == is_part


def test_a_job_has_a_rank_for_each_gpu():
    line = f"plan {SMOKE} --machine cluster.toml --gpus-per-node 4"
    slurm = resolve_command(*line.split()).site.machine.slurm
    assert (slurm.gpus_per_node, slurm.ranks_per_node) == (4, 4)


def test_changes_apply_to_a_study_that_has_been_read():
    study = read_study("smoke", {"algorithm.kind": "sgp"})
    request = Request(command="plan", study=study, changes=("problem.batch=7",))
    assert {trial.problem.batch for trial in resolve(request).study.trials} == {7}


@pytest.mark.parametrize("command", ["plan", "simulate", "tune"])
def test_each_file_is_read_once(command, monkeypatch):
    Path("own.toml").write_text(shipped.study_file("smoke").read_text())
    names, read = [], user_text.read

    def count(path, **options):
        names.append(path.name)
        return read(path, **options)

    monkeypatch.setattr(user_text, "read", count)
    list_trials(f"{command} own.toml --machine cluster.toml --batch 4 --ranks 6")
    assert (names.count("own.toml"), names.count("cluster.toml")) == (1, 1)


def test_a_job_gets_the_machine_as_the_options_have_changed_it(tmp_path, monkeypatch):
    slurm = install_fake_slurm(tmp_path, monkeypatch)
    assert slurm.submit("--transport=mpi", "--gpus-per-node=3", "--ranks=6") == 0
    (folder,) = slurm.records()
    machine = read_machine(folder / "machine" / "machine.toml")
    assert (machine.transport, machine.node_sizes) == ("mpi", (3,))
    assert machine.slurm.gpus_per_node == 3


@pytest.mark.parametrize(
    ("command", "keys", "rate"),
    [
        ("plan", 'profile = "infiniband-200"', 200e9),
        ("submit", 'profile = "nvlink-efa"', 2 * 400e9),  # a NIC for each rank
        ("plan", 'profile = "infiniband-200"\nlinks.bandwidth = "25G"', 25e9),
        ("plan", 'profile = "not-probed-yet.json"', 0),
    ],
)
def test_estimates_have_the_bandwidth_of_the_profile(command, keys, rate):
    Path("cluster.toml").write_text(MACHINE.replace("links.bandwidth = 1e7", keys))
    site = resolve_command(command, "smoke", "--machine", "cluster.toml").site
    assert site.machine.links.bandwidth == rate

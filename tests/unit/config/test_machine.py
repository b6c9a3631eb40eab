"""Reading of machine files."""

import tomllib

import pytest

from dsgd_bench.config import read_machine
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.machine import Machine
from tests.support.studies.config_studies import REPOSITORY

MACHINES = sorted((REPOSITORY / "jobs").rglob("*.toml"))


@pytest.mark.parametrize("path", MACHINES, ids=lambda path: path.stem)
def test_all_bundled_machine_files_are_valid(path):
    assert any("{ranks}" in word for word in read_machine(path).launcher)


def test_local_machine_file_lists_every_key_with_its_default():
    path = REPOSITORY / "jobs" / "laptop.toml"
    assert read_machine(path) == Machine()
    tables = {
        "gpu",
        "links",
        "local",
        "slurm",
    }  # these need other machines; see jobs/README.md
    assert set(tomllib.loads(path.read_text())) == {*Machine.__struct_fields__} - tables


def test_machine_has_defaults_and_rejects_invalid_keys(tmp_path):
    path = tmp_path / "here.toml"
    path.write_text("")
    assert read_machine(path).launcher == ("mpiexec", "-n", "{ranks}")
    assert read_machine(path).watchdog == 120.0
    for text, expected_text in (
        (
            "watchdg = 3",
            "the key watchdg .*'watchdog'.* does not exist",
        ),
        ("progress = 'treads'", "progress is .* one of auto, none, thread"),
        ("launcher = 'mpiexec'", "launcher is .* every item is a string"),
        ("launcher = ['mpiexec', '-n', '4']", r"launcher must contain .*\{ranks\}"),
        ("env = { A = 1 }", "env.A must be a string"),
        ('[env]\nbandwidth = "25G"', "env.bandwidth is not a variable"),
    ):
        path.write_text(text)
        with pytest.raises(ConfigError, match=expected_text):
            read_machine(path)


def test_rates_take_the_units_of_the_command_line(tmp_path):
    path = tmp_path / "here.toml"
    path.write_text('[links]\nbandwidth = "25G"\nhosts = { a = "100Mbit/s", b = 5e4 }')
    links = read_machine(path).links
    assert (links.bandwidth, links.hosts) == (25e9, {"a": 1e8, "b": 5e4})


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("links.bandwidth = 25", "links.bandwidth: .* write 10G for 10 Gbit/s"),
        ('links.hosts.a = "3GB/s"', "links.hosts.a: .* rates are in bit/s"),
        ("bandwidth = 1e9", r"key bandwidth .*: move bandwidth into \[links\]$"),
        (
            '[slurm]\ntemplate = "mpich.sbatch.j2"\nbandwidth = 1e9',
            r"key slurm.bandwidth .*: move bandwidth into \[links\]$",
        ),
        ('[links]\nprofile = "nvlink-efa"', "move profile above the first table$"),
    ],
)
def test_error_names_the_unit_or_the_right_table(text, message, tmp_path):
    (tmp_path / "here.toml").write_text(text)
    with pytest.raises(ConfigError, match=message):
        read_machine(tmp_path / "here.toml")


@pytest.mark.parametrize("name", ["slurm-cpu", "slurm-gpu"])
def test_bandwidth_of_a_template_works_when_it_is_uncommented(name, tmp_path):
    text = (REPOSITORY / "jobs" / f"{name}.toml").read_text()
    (tmp_path / "here.toml").write_text(text.replace("# links.", "links."))
    assert read_machine(tmp_path / "here.toml").links.bandwidth >= 100e9


@pytest.mark.parametrize("mistake", ['links.bandwidth = "25G"', "THREADS = 4"])
def test_a_mistake_in_the_variables_shows_none_of_their_values(tmp_path, mistake):
    path = tmp_path / "machine.toml"
    path.write_text(f'[env]\nSERVICE = "planted"\n{mistake}\n')
    with pytest.raises(ConfigError, match=r"env\.(links|THREADS)") as caught:
        read_machine(path)
    assert "planted" not in str(caught.value)

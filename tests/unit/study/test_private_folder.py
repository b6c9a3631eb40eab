"""No copy of a machine file's values is more readable than that file."""

import os
import stat
from pathlib import Path

import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.study import results_folder
from tests.support.runs.bundle_files import STUDY


@pytest.fixture
def machine(tmp_path):
    previous = os.umask(0o022)
    path = tmp_path / "home" / "machine.toml"
    path.parent.mkdir()
    path.write_text('[env]\nUCX_SITE = "SECRET"\n[local]\npreamble = ["A=SECRET"]\n')
    yield path
    os.umask(previous)


def read_mode(path):
    return stat.S_IMODE(path.stat().st_mode)


@pytest.mark.parametrize(
    ("file", "home", "expected"),
    [
        (0o644, 0o755, 0o2775),
        (0o644, 0o711, 0o2775),
        (0o640, 0o755, 0o2770),
        (0o600, 0o755, 0o2700),
        (0o644, 0o750, 0o2770),
        (0o644, 0o700, 0o2700),
    ],
)
def test_a_folder_is_closed_as_far_as_the_file(machine, tmp_path, file, home, expected):
    folder = tmp_path / "shared"
    folder.mkdir()
    folder.chmod(0o2775)
    machine.chmod(file)
    machine.parent.chmod(home)
    results_folder.protect(folder, machine)
    assert read_mode(folder) == expected


def test_a_private_folder_above_both_changes_nothing(machine):
    machine.parent.chmod(0o700)
    results_folder.protect(machine.with_name("results"), machine)
    assert not machine.with_name("results").exists()


def test_a_folder_that_cannot_be_closed_is_rejected(machine, tmp_path, monkeypatch):
    def refuse(*_):
        raise PermissionError(1, "Operation not permitted")

    machine.chmod(0o600)
    monkeypatch.setattr(Path, "chmod", refuse)
    with pytest.raises(ConfigError, match="a folder of your own"):
        results_folder.protect(tmp_path / "shared", machine)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["run", "simulate", "submit"])
def test_a_command_closes_its_folder_first(
    name, machine, tmp_path, command, monkeypatch
):
    def stop(*_, **__):
        raise ConfigError("nothing was written")

    monkeypatch.setattr("dsgd_bench.study.reuse.adoption.adopt", stop)
    machine.chmod(0o600)
    (tmp_path / "toy.toml").write_text(STUDY)
    assert "nothing was written" in command(name, "toy.toml", "--machine", machine)[1]
    assert read_mode(tmp_path / "results" / "toy") == 0o700


def test_a_new_machine_file_stays_private(machine, tmp_path, command):
    machine.chmod(0o600)
    assert command("new", "machine", "copy.toml", "--from", machine)[0] == 0
    assert (tmp_path / "copy.toml").read_text() == machine.read_text()
    assert read_mode(tmp_path / "copy.toml") == 0o600

"""Caches that a user's problem writes into its data folder."""

import os
from pathlib import Path

import pytest

import dsgd_bench as db
from dsgd_bench import problems
from dsgd_bench.config import inputs
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.io import input_files

PROBLEM = """
from pathlib import Path
class Cached:
    samples = dimension = 2
    def __init__(self, *, data_dir: str = "points", seed=0):
        cache = Path(data_dir, f"split-{seed}.bin")
        if not cache.exists():
            cache.write_text(str(seed))
    def gradient(self, x, indices, out):
        out[:] = x
        return 0.0
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("cached.py").write_text(PROBLEM)
    Path("points").mkdir()
    for name in "a.txt", "b.txt":
        Path("points", name).write_text("1")
        os.utime(Path("points", name), (1e9, 1e9))


def read_trial():
    tables = {
        "study": {"ranks": 1, "budget": {"steps": 2}},
        "problem": {"kind": "cached.py:Cached", "batch": 1},
        "algorithm": {"kind": "allreduce"},
    }
    return db.read_study(tables).trials[0]


def test_caches_are_not_part_of_the_input(capsys):
    data_hash = input_files.content_hash(Path("points"))
    trial = read_trial()
    problems.make(trial.problem, seed=7)
    Path("points/cache-0123456789abcdef.arrow").write_text("map")
    assert Path("points/split-7.bin").exists()
    assert inputs.verify(trial, Path("store")) == {}
    assert trial.inputs[0].sha256 == data_hash
    assert trial_id(read_trial()) == trial_id(trial)
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize("name", ["a.txt", "c.txt", "split-0.bin"])
def test_an_edit_gives_another_trial(name):
    trial = read_trial()
    Path("points", name).write_text("2")
    assert trial_id(read_trial()) != trial_id(trial)


@pytest.mark.parametrize("is_same_process", [True, False])
def test_added_files_are_noted_and_changed_ones_named(is_same_process, capsys):
    trial = read_trial()
    inputs._noted.clear()
    if not is_same_process:
        input_files._members.clear()
    Path("points/sample-3.npy").write_text("written during the training")
    assert inputs.verify(trial, Path("store")) == {}
    assert "new files (sample-3.npy)" in capsys.readouterr().err
    Path("points/sample-3.npy").unlink()
    Path("points/b.txt").write_text("2")
    with pytest.raises(ConfigError, match=r"points has changed .*\(b\.txt\)"):
        inputs.verify(trial, Path("store"))

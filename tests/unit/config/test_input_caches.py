"""A problem's caches in its data folder are not inputs, but its data are."""

from pathlib import Path

import pytest

import dsgd_bench as db
from dsgd_bench import problems
from dsgd_bench.config import inputs
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError

PROBLEM = """
import time
from pathlib import Path
class Bowl:
    samples, dimension = 8, 2
    def __init__(self, *, data_dir: str = "", seed: int = 0):
        Path(data_dir, "train.txt").read_text()
        cache = Path(data_dir, {name})
        cache.parent.mkdir(exist_ok=True)
        cache.write_text({content})
    def gradient(self, x, indices, out):
        out[:] = x - 1
        return float(out @ out)
"""

CACHES = {
    "constant": ("'processed/tokens.bin'", "'tokens'"),
    "rewritten": ("'statistics.json'", "str(time.time_ns())"),
    "renamed": ("f'split-{time.time_ns()}.npy'", "'indices'"),
    "per seed": ("f'split-{seed}.npy'", "str(seed)"),
}


@pytest.fixture(autouse=True)
def data(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("data").mkdir()
    Path("data/train.txt").write_text("1 2 3")


def read_trial(cache="constant"):
    name, content = CACHES[cache]
    Path("bowl.py").write_text(PROBLEM.format(name=name, content=content))
    tables = {
        "study": {"ranks": 1, "budget": {"steps": 2}},
        "problem": {"kind": "bowl.py:Bowl", "batch": 2, "data_dir": "data"},
        "algorithm": {"kind": "allreduce"},
    }
    return db.read_study(tables).trials[0]


def verify(trial):
    return inputs.verify(trial, Path("copies"))


@pytest.mark.parametrize("cache", CACHES)
def test_a_cache_keeps_the_id_and_an_edit_of_the_data_does_not(cache, capsys):
    trial = read_trial(cache)
    for seed in range(3):
        assert verify(trial) == {}
        problems.make(trial.problem, seed)
    assert trial_id(read_trial(cache)) == trial_id(trial)
    assert "new files" not in capsys.readouterr().err

    Path("data/train.txt").write_text("4 5 6")
    with pytest.raises(ConfigError, match=r"study was read \(train\.txt\)"):
        verify(trial)
    assert trial_id(read_trial(cache)) != trial_id(trial)


def test_an_edited_cache_is_data():
    trial = read_trial()
    Path("data/processed/tokens.bin").write_text("corrected tokens")
    assert inputs.with_inputs([trial])[0].inputs != trial.inputs


@pytest.mark.parametrize("shard", ["", "_00001_of_00002"])
def test_another_program_may_write_hugging_face_caches(shard):
    trial = read_trial()
    Path(f"data/cache-be36e774981c5dd8{shard}.arrow").write_text("mapped")
    assert trial_id(read_trial()) == trial_id(trial)


def test_a_file_that_is_added_during_a_study_is_data_in_the_next(capsys):
    trial = read_trial()
    Path("data/more.txt").write_text("7 8 9")
    assert verify(trial) == {}
    assert "has new files (more.txt)" in capsys.readouterr().err
    assert trial_id(read_trial()) != trial_id(trial)

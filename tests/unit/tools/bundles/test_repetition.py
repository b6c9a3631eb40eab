"""A bundle's instructions repeat its answer with one command."""

import json
import shlex
import tarfile

import msgspec
import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.trial import OptimizerSpec
from dsgd_bench.trace import trials
from tests.support.runs import synthetic
from tests.support.runs.bundle_files import STUDY


def read_answer(folder):
    (study,) = json.loads((folder / "summary.json").read_text())["studies"]
    runs = [run for point in study["points"] for run in point["each"]]
    return study["winners"], len(runs) - len(study["left_out"])


@pytest.mark.slow
@pytest.mark.usefixtures("no_figures")
def test_the_instructions_give_the_latest_answer_again(tmp_path, command, monkeypatch):
    study = STUDY.replace("steps = 8", "steps = 40") + "[measure.target]\nloss = 1.0\n"
    (tmp_path / "toy.toml").write_text(study)
    for rates in "0.01", "[0.05, 0.1]":  # the second command replaces the first
        command("simulate", "toy.toml", f"--set=optimizer.lr={rates}")
    assert command("bundle", "results/toy")[0] == 0
    with tarfile.open(tmp_path / "toy.tar.gz") as bundle:
        bundle.extractall(tmp_path, filter="data")
    monkeypatch.chdir(tmp_path / "toy")
    line = (tmp_path / "toy" / "README.md").read_text().strip().splitlines()[-1]
    command(*shlex.split(line)[1:])
    winners, runs = read_answer(tmp_path / "toy" / "again" / "toy")
    assert (winners, runs) == read_answer(tmp_path / "results" / "toy")
    assert winners
    assert runs == 4


def test_a_trial_does_not_run_with_a_number_for_its_text(tmp_path):
    optimizer = OptimizerSpec("torch.optim.LBFGS", options={"search": "withheld-1"})
    trial = msgspec.structs.replace(synthetic.make_trial(), optimizer=optimizer)
    with pytest.raises(ConfigError, match="--include-names"):
        trials.prepare_rerun(trial, tmp_path / "job.json")

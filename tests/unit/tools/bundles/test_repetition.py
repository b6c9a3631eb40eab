"""A bundle's instructions repeat its answer with one command."""

import json
import shlex
import tarfile

import msgspec
import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.trial import OptimizerSpec
from dsgd_bench.study.loader import read_results_folder
from dsgd_bench.trace import trials
from tests.support.runs import synthetic
from tests.support.runs.bundle_files import STUDY

BOWL = """\
class Bowl:
    samples, dimension = 256, 4

    def __init__(self, *, note: str = "", api_key: str = ""):
        pass

    def gradient(self, x, indices, out):
        out[:] = x - 1
        return float(out @ out) / 2
"""
BOWL_STUDY = """\
study = { ranks = 2, budget = { steps = 10 } }
problem = { kind = "bowl.py:Bowl", note = "private", api_key = "made-up" }
algorithm = { kind = "allreduce" }
compute = { mode = "emulated", seconds = 0.001 }
"""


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


@pytest.mark.slow
@pytest.mark.usefixtures("no_figures")
def test_the_instructions_and_the_error_name_all_that_is_missing(tmp_path, command):
    (tmp_path / "bowl.py").write_text(BOWL)
    (tmp_path / "toy.toml").write_text(BOWL_STUDY)
    assert command("simulate", "toy.toml", "-j1")[0] == 0
    needs = "--include-names", "--include-source", "problem.note", "problem.api_key"
    for options, expected in ((), needs), (needs[:2], needs[3:]):
        name = f"bundle{len(options)}"
        assert (
            command("bundle", "results/toy", *options, f"--out={name}.tar.gz")[0] == 0
        )
        assert command("verify", f"{name}.tar.gz")[0] == 0
        with tarfile.open(tmp_path / f"{name}.tar.gz") as bundle:
            bundle.extractall(tmp_path, filter="data")
        readme = (tmp_path / name / "README.md").read_text()
        with pytest.raises(ConfigError) as error:
            read_results_folder(tmp_path / name / "results/toy", is_simulated=True)
        for text in str(error.value), readme.partition("### Repeat it")[2]:
            assert tuple(x for x in needs if x in text.replace("\\", "")) == expected


def test_a_trial_does_not_run_with_a_number_for_its_text(tmp_path):
    optimizer = OptimizerSpec("torch.optim.LBFGS", options={"search": "withheld-1"})
    trial = msgspec.structs.replace(synthetic.make_trial(), optimizer=optimizer)
    with pytest.raises(ConfigError, match="--include-names"):
        trials.prepare_rerun(trial, tmp_path / "job.json")


@pytest.mark.parametrize("value", ["(withheld)", ["https://(withheld)@x.invalid/d"]])
def test_a_trial_does_not_run_without_its_credential(value, tmp_path):
    optimizer = OptimizerSpec("torch.optim.LBFGS", options={"header": value})
    trial = msgspec.structs.replace(synthetic.make_trial(), optimizer=optimizer)
    with pytest.raises(ConfigError, match=r"optimizer\.options\.header.*study file"):
        trials.prepare_rerun(trial, tmp_path / "job.json")

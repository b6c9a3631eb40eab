"""A workload's own optimizer and batch, and the conditions and sizes of its sweep."""

from pathlib import Path

import pytest

import dsgd_bench as db
from dsgd_bench.config import read_study, shipped
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study import preparation
from tests.support.studies.command_requests import (
    list_overrides,
)

pytest.importorskip("torch", reason="PyTorch is not installed")

pytestmark = pytest.mark.slow

SOURCE = """
import torch

def make(width: int = 1):
    print("built")
    data = torch.utils.data.TensorDataset(torch.randn(64, 3), torch.randn(64, width))
    model, loss = torch.nn.Linear(3, width), torch.nn.MSELoss()
    return dict(model=model, train=data, loss=loss, {settings})

def optimize(parameters, lr):
    return torch.optim.RMSprop(parameters, lr)
"""

WORKLOAD = {"problem.workload": "model.py:make"}


@pytest.fixture(autouse=True)
def _model(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_model('optimizer="AdamW", batch=4')


def write_model(settings):
    Path("model.py").write_text(SOURCE.format(settings=settings))


def read_command(options="", study="sweep"):
    words = ["plan", study, "--workload", "model.py:make", *options.split()]
    return read_study(study, list_overrides(*words))


def find_settings(study):
    ((kind, batch),) = {(x.optimizer.kind, x.rank_batch) for x in study.trials}
    return kind, batch


def list_ids(study):
    return sorted(map(trial_id, study.trials))


def test_the_fields_give_the_trials_of_their_options_from_one_build(capsys):
    study = read_command()
    assert capsys.readouterr() == ("built\n", "")
    assert find_settings(study) == ("adamw", 4)
    assert list_ids(db.read_study(study)) == list_ids(study)
    assert not capsys.readouterr().out
    assert list_ids(study) == list_ids(read_command("--optimizer adamw --batch 4"))
    assert list_ids(study) == list_ids(db.read_study("sweep", WORKLOAD))


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("--batch 2", ("adamw", 2)),
        ("--optimizer sgd", ("sgd", 4)),
        ("--set optimizer.kind=adam --set problem.batch=8", ("adam", 8)),
        ("--set optimizer.beta2=0.95", ("adamw", 4)),
    ],
)
def test_options_override_the_fields(options, expected):
    assert find_settings(read_command(options)) == expected


def test_only_a_batch_that_the_user_wrote_counts():
    text = shipped.study_file("sweep").read_text()
    Path("copy.toml").write_text(text)
    digits = 'kind = "mlp"\ndata = "digits"\nhidden = [32]'
    own = text.replace(digits, 'kind = "torch"\nworkload = "model.py:make"')
    Path("own.toml").write_text(own)
    assert find_settings(read_command(study="copy.toml")) == ("adamw", 4)
    assert find_settings(db.read_study("own.toml")) == ("adamw", 2)
    write_model("")
    assert find_settings(db.read_study("own.toml")) == ("sgd", 2)
    for study in ("sweep", "copy.toml"):
        with pytest.raises(ConfigError, match=r"has no batch.*--batch 32"):
            db.read_study(study, WORKLOAD)


def test_a_shipped_study_keeps_its_batch_only_for_its_own_workload():
    assert find_settings(db.read_study("finetune")) == ("adamw", 16)
    assert find_settings(read_command(study="finetune")) == ("adamw", 4)


def test_an_optimizer_may_be_in_the_workloads_file():
    write_model('optimizer="model.py:optimize", batch=4')
    given = read_command("--optimizer model.py:optimize")
    assert list_ids(read_command()) == list_ids(given)


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ("batch=0", "batch = 0.*positive integer"),
        ("batch=4, optimizer='lion'", "'lion' as optimizer"),
        ("batch=4, optimizer=torch.optim.AdamW", "the class AdamW as optimizer"),
        ("batch=4 * width", "differ in their batch"),
    ],
)
def test_invalid_fields_are_rejected(settings, message):
    write_model(settings)
    with pytest.raises(ConfigError, match=message):
        read_command("--set problem.width=[1,2]")


def test_the_standard_benchmark_takes_the_batch_and_advises_for_the_optimizer():
    study = read_command(study="standard")
    assert study.tables["problem"]["batch"] == 4
    assert study.tables["benchmark"]["optimizer"] == "adamw"
    assert {trial.optimizer.kind for trial in study.trials} == {"sgd"}


@pytest.mark.parametrize(
    ("options", "sizes", "conditions"),
    [
        ("", {8}, 1),
        ("--set study.ranks=2,4", {2, 4}, 1),
        ("--set forms.contenders=false", {2, 4, 8}, 1),
        ("--slowdowns none,2x,10x,delays,large-messages", {8}, 5),
        ("--set slowdown.kind=none,constant", {8}, 3),
    ],
)
def test_a_sweep_runs_undisturbed_on_its_largest_size(options, sizes, conditions):
    study = read_command(f"--gradient-time 4ms {options}")
    site = preparation.Site(Machine(), "network")
    trials = preparation.prepare_study(study, site).trials
    assert {trial.mpi_ranks for trial in trials} == sizes
    assert len({repr(trial.slowdown) for trial in trials}) == conditions
    assert "independent" in {trial.algorithm.kind for trial in trials}

"""``--critical-batch`` in a sweep."""

import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.study import loader
from tests.support.studies.command_requests import (
    list_overrides,
    resolve_command,
)

MODEL = "--critical-batch", "25600", "--batch", "32"
SMALL = "--set=algorithm.kind=allreduce", "--set=slowdown.kind=none"


@pytest.mark.parametrize("command", ["run", "simulate", "submit", "plan"])
def test_batch_only_sets_the_dilution(command):
    machine = ["--machine=slurm"] if command == "submit" else []
    overrides = list_overrides(command, "sweep", *machine, *SMALL, *MODEL)
    problem = loader.read_study("sweep", overrides).trials[0].problem
    assert (problem.kind, problem.batch) == ("diluted-digits", 2)
    assert problem.settings["critical_batch"] == 25_600
    assert problem.settings["model_batch"] == 32


def test_batch_alone_changes_the_model_of_a_diluted_study():
    diluted = "--set=problem.kind=diluted-digits", "--set=problem.critical_batch=9000"
    resolution = resolve_command("plan", "sweep", *SMALL, *diluted, "--batch=64")
    problem = resolution.study.trials[0].problem
    assert (problem.batch, problem.settings["model_batch"]) == (2, 64)


@pytest.mark.parametrize("first", [MODEL, MODEL[2:]])
def test_several_critical_batches_are_swept_and_stated_in_ranks(first, capsys):
    swept = "--set=problem.critical_batch=640,1280"
    resolution = resolve_command("plan", "sweep", *SMALL, *first, swept)
    study = resolution.study
    assert {x.problem.settings["critical_batch"] for x in study.trials} == {640, 1280}
    assert "(20 ranks) or 1,280 at 32 per rank (40 ranks)" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("words", "is_noted"),
    [((), True), (MODEL[:2], False), (("--set=problem.hidden=[8]",), False)],
)
def test_batch_of_the_plain_digits_gets_a_note(words, is_noted, capsys):
    resolve_command("plan", "sweep", *SMALL, "--batch=4", *words)
    assert ("add --critical-batch" in capsys.readouterr().err) == is_noted


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["sweep", "--critical-batch=8192"], "needs your model's batch per rank"),
        (["sweep", *MODEL, "--workload=model.py:make"], "its real critical batch"),
        (["sweep", *MODEL, "--set=problem.file=mine.csv"], "its real critical batch"),
        (["sweep", *MODEL, "--set=problem.hidden=[64]"], "its real critical batch"),
        (["sweep", *MODEL, "--set=problem.kind=softmax"], "its real critical batch"),
        (["sweep-large", *MODEL], "does not apply to sweep-large"),
        (["sweep", *MODEL, "--optimizer=adamw"], "only with SGD"),
        (["sweep", *MODEL, "--set=optimizer.kind=adam"], "only with SGD"),
        (["smoke", *MODEL], "does not apply to smoke"),
        (["sweep", "--critical-batch=32", "--batch=8192"], "both in tokens"),
        (
            ["sweep", "--critical-batch=640", "--batch=32", "--set=study.ranks=256"],
            "use at most 153 ranks",
        ),
    ],
)
def test_unsuitable_study_or_option_is_rejected(words, message):
    with pytest.raises(ConfigError, match=message):
        resolve_command("plan", *words)


@pytest.mark.parametrize("is_mapping", [False, True])
def test_python_accepts_the_overrides_of_the_command_line(is_mapping):
    values = {"problem.critical_batch": 800, "problem.model_batch": 8}
    changes = [f"{key}={value}" for key, value in values.items()]
    options = [f"--set={change}" for change in changes]
    expected = resolve_command("plan", "sweep", *SMALL, *options).study
    small = loader.read_study("sweep", [x.removeprefix("--set=") for x in SMALL])
    study = loader.read_study(small, values if is_mapping else changes)
    assert study.trials == expected.trials
    assert {trial.problem.kind for trial in study.trials} == {"diluted-digits"}

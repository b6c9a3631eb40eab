"""``--critical-batch`` in a sweep."""

import pytest

from dsgd_bench.cli import benchmark_options, dispatch, study_input
from dsgd_bench.errors import ConfigError
from dsgd_bench.study import loader

MODEL = "--critical-batch", "25600", "--batch", "32"
SMALL = "--set=algorithm.kind=allreduce", "--set=slowdown.kind=none"


def parse(*words):
    return dispatch.parser(words[0]).parse_args(words)


@pytest.mark.parametrize("command", ["run", "simulate", "submit", "plan"])
def test_batch_only_sets_the_dilution(command):
    machine = ["--machine=slurm"] if command == "submit" else []
    arguments = parse(command, "sweep", *machine, *SMALL, *MODEL)
    for _ in range(2):  # a command may read its study again
        benchmark_options.check_benchmark_options(arguments)
    problem = loader.read_study("sweep", arguments.set).trials[0].problem
    assert (problem.kind, problem.batch) == ("diluted-digits", 2)
    assert problem.settings["critical_batch"] == 25_600
    assert problem.settings["model_batch"] == 32


def test_batch_alone_changes_the_model_of_a_diluted_study():
    diluted = "--set=problem.kind=diluted-digits", "--set=problem.critical_batch=9000"
    arguments = parse("plan", "sweep", *SMALL, *diluted, "--batch=64")
    problem = study_input.read_named_study(arguments).trials[0].problem
    assert (problem.batch, problem.settings["model_batch"]) == (2, 64)


@pytest.mark.parametrize("first", [MODEL, MODEL[2:]])
def test_several_critical_batches_are_swept_and_stated_in_ranks(first, capsys):
    swept = "--set=problem.critical_batch=640,1280"
    arguments = parse("plan", "sweep", *SMALL, *first, swept)
    for _ in range(2):
        study = study_input.read_named_study(arguments)
    assert {x.problem.settings["critical_batch"] for x in study.trials} == {640, 1280}
    assert "(20 ranks) or 1,280 at 32 per rank (40 ranks)" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("words", "is_noted"),
    [((), True), (MODEL[:2], False), (("--set=problem.hidden=[8]",), False)],
)
def test_batch_of_the_plain_digits_gets_a_note(words, is_noted, capsys):
    study_input.read_named_study(parse("plan", "sweep", *SMALL, "--batch=4", *words))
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
        study_input.read_named_study(parse("plan", *words))


@pytest.mark.parametrize("is_mapping", [False, True])
def test_python_accepts_the_overrides_of_the_command_line(is_mapping):
    values = {"problem.critical_batch": 800, "problem.model_batch": 8}
    changes = [f"{key}={value}" for key, value in values.items()]
    options = [f"--set={change}" for change in changes]
    expected = study_input.read_named_study(parse("plan", "sweep", *SMALL, *options))
    small = loader.read_study("sweep", [x.removeprefix("--set=") for x in SMALL])
    study = loader.read_study(small, values if is_mapping else changes)
    assert study.trials == expected.trials
    assert {trial.problem.kind for trial in study.trials} == {"diluted-digits"}

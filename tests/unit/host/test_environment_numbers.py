"""Parsing of numeric environment variables from launchers and batch systems."""

import ast
import time
from pathlib import Path

import pytest

from dsgd_bench import cli
from dsgd_bench.batch.slurm import VARIABLES
from dsgd_bench.cli import dispatch, exit_codes
from dsgd_bench.config import read_machine
from dsgd_bench.errors import ConfigError
from dsgd_bench.host import environment
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study import launch, stale_segments, stopping

PACKAGE = Path(environment.__file__).parent

INVALID_VALUES = (
    "2(x1)",
    "-1",
    "1.5",
    "1e3",
    "x",
    " 4",
    "4\n",
    "²",
    "٤",
    "9" * 19,
    "9" * 5000,
)
"""Values that are not valid integers here, although Python accepts some of them."""

STUDY = """
[study]
ranks = 2
budget = { steps = 3 }
[problem]
kind = "quadratic"
[algorithm]
kind = "allreduce"
"""


@pytest.fixture(autouse=True)
def clean_environment(monkeypatch, tmp_path):
    """Unset all launcher variables and write a small study to the working folder."""
    for name in (
        *environment.INTEGER_VARIABLES,
        VARIABLES.end,
        stopping.STOP_VARIABLE,
        "SLURM_JOB_ID",
    ):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.chdir(tmp_path)
    Path("study.toml").write_text(STUDY)


def test_an_empty_variable_counts_as_not_set():
    for name in environment.INTEGER_VARIABLES:
        assert environment.read_integer(name, {name: ""}) is None
        assert environment.read_integer(name, {}) is None


def test_a_number_is_a_number():
    assert environment.read_integer("PMI_SIZE", {"PMI_SIZE": "12"}) == 12
    assert environment.read_integer("PMI_RANK", {"PMI_RANK": "0"}) == 0
    with pytest.raises(ConfigError, match=r"PMI_SIZE is '0' .* at least 1"):
        environment.read_integer("PMI_SIZE", {"PMI_SIZE": "0"})


@pytest.mark.parametrize("name", environment.INTEGER_VARIABLES)
@pytest.mark.parametrize("text", INVALID_VALUES, ids=range(len(INVALID_VALUES)))
def test_odd_environment_numbers_are_refused_by_name_before_anything_is_made(
    name, text, monkeypatch, capsys
):
    monkeypatch.setenv(name, text)
    assert dispatch.main(["run", "study.toml"]) == cli.USAGE_ERROR
    message = capsys.readouterr().err
    assert message.startswith(f"dsgd-bench: the environment variable {name} is '")
    assert message.count("\n") == 1
    assert len(message) < 300
    assert not Path("results").exists()


@pytest.mark.parametrize(
    "text", [text for text in INVALID_VALUES if text.strip() == text]
)
def test_an_odd_number_of_threads_is_refused_and_a_list_is_openmps(text, monkeypatch):
    monkeypatch.setenv("OMP_NUM_THREADS", text)
    with pytest.raises(ConfigError, match="OMP_NUM_THREADS"):
        environment.thread_count()
    for value, threads in (("4,2", 4), ("", 1), (" 3 ", 3)):
        monkeypatch.setenv("OMP_NUM_THREADS", value)
        assert environment.thread_count() == threads


def test_whatever_starts_ranks_minds_empty_and_odd_numbers():
    machine = Machine(launcher=("srun", "--mpi=pmi2", "-n", "{ranks}"))
    empty = dict.fromkeys(("SLURM_RESTART_COUNT", "SLURM_JOB_NUM_NODES"), "")
    assert stale_segments.cleanup_command(machine, empty) == []
    assert "--nodes=1" in stale_segments.cleanup_command(
        machine, empty | {"SLURM_RESTART_COUNT": "1"}
    )
    with pytest.raises(ConfigError, match="SLURM_RESTART_COUNT"):
        stale_segments.cleanup_command(machine, {"SLURM_RESTART_COUNT": "one"})
    assert not launch.oversubscribes_cores(1, Machine(), empty)
    with pytest.raises(ConfigError, match="SLURM_JOB_NUM_NODES"):
        launch.oversubscribes_cores(1, Machine(), {"SLURM_JOB_NUM_NODES": "2(x1)"})


# --- the end of the job ---


@pytest.mark.parametrize("ends", ["1700000000", "0", "9" * 3])
def test_an_end_in_the_past_is_named_and_promises_nothing(ends, monkeypatch, capsys):
    monkeypatch.setenv("SLURM_JOB_ID", "5")
    monkeypatch.setenv(VARIABLES.end, ends)
    assert dispatch.main(["run", "study.toml"]) == cli.USAGE_ERROR
    message = capsys.readouterr().err
    assert f"{VARIABLES.end} is {ends} (" in message
    assert "in the past" in message
    assert "goes on" not in message
    assert not Path("results").exists()


def test_an_end_that_is_near_still_stops_the_study(monkeypatch, capsys):
    monkeypatch.setenv(VARIABLES.end, str(int(time.time()) + 30))
    assert dispatch.main(["run", "study.toml"]) == exit_codes.STOPPED
    assert "run the same command again" in capsys.readouterr().out


@pytest.mark.parametrize("ends", ["", "Unknown", "NONE", "N/A"])
def test_a_job_without_an_end_does_not_end(ends, monkeypatch):
    monkeypatch.setenv(VARIABLES.end, ends)
    assert not stopping.may_be_stopped()
    assert not stopping.is_stop_due(60.0)
    stopping.check_job_not_ended()


@pytest.mark.parametrize("ends", ["tomorrow", "1.7e9", "-5", "2030-01-01T00:00:00"])
def test_an_end_that_is_no_time_is_refused(ends, monkeypatch, capsys):
    monkeypatch.setenv(VARIABLES.end, ends)
    assert dispatch.main(["run", "study.toml"]) == cli.USAGE_ERROR
    assert f"{VARIABLES.end} is {ends!r}" in capsys.readouterr().err


# --- variables that a machine file sets for ranks ---


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('[env]\n"A=B" = "1"', "env has the invalid environment variable name 'A=B'"),
        ('[env]\n"" = "1"', "env has the invalid environment variable name ''"),
        ('[env]\n"A\\u0000" = "1"', "env contains a NUL character"),
        ('[env]\nA = "x\\u0000y"', "env.A contains a NUL character"),
        (
            'launcher = ["mpiexec\\u0000", "{ranks}"]',
            "launcher contains a NUL character",
        ),
    ],
)
def test_odd_environment_names_in_a_machine_file_are_refused(text, message, tmp_path):
    path = tmp_path / "machine.toml"
    path.write_text(text)
    with pytest.raises(ConfigError) as caught:
        read_machine(path)
    assert str(caught.value).startswith(f"{path}: {message}")
    assert "\n" not in str(caught.value)


# --- one function reads them all ---

ENVIRONMENT_NAMES = {"environ", "getenv", "variables", "inherited"}
"""Names that refer to the environment in this package."""

CONVERSIONS = {"int", "float", "isdigit", "isdecimal", "isnumeric"}
"""Functions that convert strings to numbers or test whether that is possible."""

ALLOWED_FUNCTIONS = {"environment.py:read_integer"}


def referenced_names(tree):
    for node in ast.walk(tree):
        if isinstance(node, ast.Name):
            yield node.id
        elif isinstance(node, ast.Attribute):
            yield node.attr
        elif isinstance(node, ast.arg):
            yield node.arg


def called_names(tree):
    for node in ast.walk(tree):
        if isinstance(node, ast.Call):
            function = node.func
            yield getattr(function, "id", None) or getattr(function, "attr", "")


def function_nodes(path):
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.FunctionDef):
            yield node


@pytest.mark.parametrize(
    "path", sorted(PACKAGE.rglob("*.py")), ids=lambda path: path.name
)
def test_only_one_function_makes_a_number_of_the_environment(path):
    """Static check: code that reads the environment must not parse numbers itself."""
    matches = {
        f"{path.relative_to(PACKAGE)}:{function.name}"
        for function in function_nodes(path)
        if ENVIRONMENT_NAMES & set(referenced_names(function))
        and CONVERSIONS & set(called_names(function))
    }
    assert matches <= ALLOWED_FUNCTIONS, "read it with environment.read_integer"

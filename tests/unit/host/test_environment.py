"""Tests of `dsgd_bench.host.environment`."""

import ast
import os
import sys
import time
from pathlib import Path

import pytest
from threadpoolctl import threadpool_info, threadpool_limits

from dsgd_bench import cli
from dsgd_bench.batch.slurm import VARIABLES
from dsgd_bench.cli import dispatch, exit_codes
from dsgd_bench.config import read_machine
from dsgd_bench.errors import ConfigError, LaunchError
from dsgd_bench.host import environment
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.ranks import launch, stale_segments, stopping
from tests.support.syntax_trees import nodes_of


def test_missing_temporary_folder_is_a_launch_error(monkeypatch):
    def refuses(**_: str) -> None:
        raise FileNotFoundError(2, "No usable temporary directory found")

    monkeypatch.setattr("tempfile.TemporaryDirectory", refuses)
    with (
        pytest.raises(LaunchError, match="no temporary folder can be created"),
        environment.scratch_folder(),
    ):
        pass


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


def test_empty_variable_counts_as_unset():
    for name in environment.INTEGER_VARIABLES:
        assert environment.read_integer(name, {name: ""}) is None
        assert environment.read_integer(name, {}) is None


def test_parses_valid_integers():
    assert environment.read_integer("PMI_SIZE", {"PMI_SIZE": "12"}) == 12
    assert environment.read_integer("PMI_RANK", {"PMI_RANK": "0"}) == 0
    with pytest.raises(ConfigError, match=r"PMI_SIZE is '0' .* at least 1"):
        environment.read_integer("PMI_SIZE", {"PMI_SIZE": "0"})


@pytest.mark.parametrize("name", environment.INTEGER_VARIABLES)
@pytest.mark.parametrize("text", INVALID_VALUES, ids=range(len(INVALID_VALUES)))
def test_rejects_invalid_integers_before_creating_files(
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
def test_thread_count_rejects_invalid_values_and_accepts_lists(text, monkeypatch):
    monkeypatch.setenv("OMP_NUM_THREADS", text)
    with pytest.raises(ConfigError, match="OMP_NUM_THREADS"):
        environment.thread_count()
    for value, threads in (("4,2", 4), ("", 1), (" 3 ", 3)):
        monkeypatch.setenv("OMP_NUM_THREADS", value)
        assert environment.thread_count() == threads


def test_launch_code_handles_empty_and_invalid_integers():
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


@pytest.mark.parametrize("ends", ["1700000000", "0", "9" * 3])
def test_rejects_a_job_end_time_in_the_past(ends, monkeypatch, capsys):
    monkeypatch.setenv("SLURM_JOB_ID", "5")
    monkeypatch.setenv(VARIABLES.end, ends)
    assert dispatch.main(["run", "study.toml"]) == cli.USAGE_ERROR
    message = capsys.readouterr().err
    assert f"{VARIABLES.end} is {ends} (" in message
    assert "in the past" in message
    assert "goes on" not in message
    assert not Path("results").exists()


def test_imminent_job_end_stops_the_study(monkeypatch, capsys):
    monkeypatch.setenv(VARIABLES.end, str(int(time.time()) + 30))
    assert dispatch.main(["run", "study.toml"]) == exit_codes.STOPPED
    assert "run the same command again" in capsys.readouterr().out


@pytest.mark.parametrize("ends", ["", "Unknown", "NONE", "N/A"])
def test_unlimited_job_has_no_end_time(ends, monkeypatch):
    monkeypatch.setenv(VARIABLES.end, ends)
    assert not stopping.may_be_stopped()
    assert not stopping.is_stop_due(60.0)
    stopping.check_job_not_ended()


@pytest.mark.parametrize("ends", ["tomorrow", "1.7e9", "-5", "2030-01-01T00:00:00"])
def test_rejects_an_invalid_job_end_time(ends, monkeypatch, capsys):
    monkeypatch.setenv(VARIABLES.end, ends)
    assert dispatch.main(["run", "study.toml"]) == cli.USAGE_ERROR
    assert f"{VARIABLES.end} is {ends!r}" in capsys.readouterr().err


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
def test_rejects_invalid_variables_in_a_machine_file(text, message, tmp_path):
    path = tmp_path / "machine.toml"
    path.write_text(text)
    with pytest.raises(ConfigError) as caught:
        read_machine(path)
    assert str(caught.value).startswith(f"{path}: {message}")
    assert "\n" not in str(caught.value)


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
    for node in nodes_of(path):
        if isinstance(node, ast.FunctionDef):
            yield node


@pytest.mark.parametrize(
    "path", sorted(PACKAGE.rglob("*.py")), ids=lambda path: path.name
)
def test_only_read_integer_converts_environment_variables(path):
    """Static check: code that reads the environment must not parse numbers itself."""
    matches = {
        f"{path.relative_to(PACKAGE)}:{function.name}"
        for function in function_nodes(path)
        if ENVIRONMENT_NAMES & set(referenced_names(function))
        and CONVERSIONS & set(called_names(function))
    }
    assert matches <= ALLOWED_FUNCTIONS, "read it with environment.read_integer"


@pytest.fixture
def set_variables(monkeypatch):
    """Return a function that sets the given variables and clears related ones."""

    def leave(**variables):
        looked_at = (*environment.WORLD_SIZE_VARIABLES, *environment.RANK_VARIABLES)
        for name in (*looked_at, "SLURM_JOB_ID", *environment.THREAD_VARIABLES):
            monkeypatch.setenv(name, "")  # so that monkeypatch restores it
            monkeypatch.delenv(name)
        for name, value in variables.items():
            monkeypatch.setenv(name, value)

    return leave


@pytest.mark.parametrize(
    ("variables", "ranks"),
    [
        ({}, None),
        ({"PMI_SIZE": "4"}, 4),
        ({"PMI_SIZE": "1"}, 1),
        ({"OMPI_COMM_WORLD_SIZE": "16", "PMI_SIZE": "1", "SLURM_JOB_ID": "7"}, 16),
        ({"SLURM_JOB_ID": "7", "SLURM_STEP_NUM_TASKS": "8"}, 8),
        ({"SLURM_JOB_ID": "7", "SLURM_STEP_NUM_TASKS": "1", "PMI_SIZE": "1"}, None),
        ({"PMI_SIZE": ""}, None),
    ],
)
def test_world_size_prefers_reliable_variables_and_ignores_slurm_shells(
    set_variables, variables, ranks
):
    set_variables(**variables)
    assert environment.launcher_world_size() == ranks


def test_limits_threads_unless_the_user_set_a_count(set_variables):
    set_variables(OMP_NUM_THREADS="4")
    environment.limit_threads()
    assert os.environ["OMP_NUM_THREADS"] == "4"
    assert os.environ["OPENBLAS_NUM_THREADS"] == "1"


def test_limits_threads_after_numpy_is_loaded(set_variables):
    """Every command does this; extra threads quadruple a simulation's CPU time."""
    set_variables()
    with threadpool_limits(2, "blas"):
        environment.limit_threads()
        result = threadpool_info()
    assert {pool["num_threads"] for pool in result if pool["user_api"] == "blas"} == {1}


def test_keeps_the_thread_count_that_the_user_set(set_variables):
    set_variables(OPENBLAS_NUM_THREADS="2")
    with threadpool_limits(2, "blas"):
        environment.limit_threads()
        result = threadpool_info()
    assert {pool["num_threads"] for pool in result if pool["user_api"] == "blas"} == {2}


def test_rank_prefers_the_most_reliable_variable(set_variables):
    set_variables(SLURM_PROCID="3")
    assert environment.launcher_rank() == 3
    set_variables(SLURM_PROCID="1", PMI_RANK="5")
    assert environment.launcher_rank() == 5
    set_variables()
    assert environment.launcher_rank() is None


def test_mismatch_message_names_library_variables_and_fix(set_variables):
    set_variables(SLURM_JOB_ID="7", SLURM_STEP_NUM_TASKS="4", SLURM_PROCID="0")
    message = environment.launcher_mismatch_message(1, 4, "/site/libmpi.so.12", "mpich")
    for part in ("size 1", "/site/libmpi.so.12", "SLURM_STEP_NUM_TASKS=4", "pmi2"):
        assert part in message
    assert "pmix" in environment.launcher_mismatch_message(1, 4, "/x", "openmpi")
    set_variables(PMI_SIZE="2")
    assert "belongs to that library" in environment.launcher_mismatch_message(
        1, 2, "/x", "openmpi"
    )


WHEEL = f"{sys.prefix}/lib/libmpi.so.12"


@pytest.mark.parametrize(
    ("family", "variables", "remedy"),
    [
        ("mpich", {"PMI_JOBID": "7.0"}, "the mpiexec that belongs"),
        ("openmpi", {"PMI_JOBID": "7.0"}, "--mpi=pmix"),
        ("openmpi", {"PMIX_NAMESPACE": "slurm.pmix.7.0"}, "the mpiexec that belongs"),
        ("mpich", {"CRAY_MPICH_DIR": "/opt/cray"}, "wheel shadows Cray MPICH"),
    ],
)
def test_mismatch_remedy_is_not_in_effect(monkeypatch, family, variables, remedy):
    step = {"SLURM_JOB_ID": "7", "SLURM_STEP_ID": "0"}
    monkeypatch.setattr(os, "environ", step | variables)
    assert remedy in environment.launcher_mismatch_message(1, 4, WHEEL, family)


@pytest.mark.parametrize(
    ("library", "variables", "message"),
    [
        (WHEEL, {}, ""),
        ("/site/lib/libmpi.so", {"MPICH_DIR": "/site"}, ""),
        (WHEEL, {"MPICH_DIR": "/site"}, "MPICH at /site (MPICH_DIR)"),
        (WHEEL, {"CRAY_MPICH_DIR": "/opt/cray"}, "Cray MPICH at /opt/cray"),
        (WHEEL, {"LOADEDMODULES": "gcc/13:openmpi/5.0"}, "the module openmpi/5.0"),
        (WHEEL, {"I_MPI_ROOT": sys.prefix}, ""),  # set by the wheel's own launcher
        (WHEEL, {"SLURM_JOB_ID": "7"}, "any MPI library of the site"),
        (None, {"MPICH_DIR": "/site"}, ""),
    ],
)
def test_warns_if_a_wheel_shadows_the_site_mpi(library, variables, message):
    text = environment.shadowing_warning(library, variables)
    assert message in text
    assert bool(text) is bool(message)
    assert not message or "MPI4PY_LIBMPI" in text


@pytest.mark.parametrize(
    ("line", "path"),
    [
        ("7f00-7f01 r-xp 0 08:01 42   /opt/mpich/lib/libmpi.so.12", "libmpi.so.12"),
        ("7f00-7f01 r-xp 0 08:01 42   /o/lib/libmpi.so.40.40.7", "libmpi.so.40.40.7"),
        ("7f00-7f01 r-xp 0 08:01 42   /opt/cray/libmpi_gnu_123.so.12", "libmpi_gnu"),
        *(
            (f"7f00-7f01 r-xp 0 08:01 42   /opt/cray/libmpi_{name}.so.12", name)
            for name in ("amd", "aocc", "cray", "intel", "nvidia")
        ),
        ("7f00-7f01 r-xp 0 08:01 42   /opt/cray/libmpi_gtl_hsa.so.0", None),
        ("7f00-7f01 r-xp 0 08:01 42   /usr/lib/libmpi_mpifh.so.40", None),
        ("7f00-7f01 r-xp 0 08:01 42   /usr/lib/libmpi_cxx.so.40", None),
        ("7f00-7f01 r-xp 0 08:01 42   /usr/lib/libmpicxx.so.12", None),
        ("7f00-7f01 rw-p 0 00:00 0    [heap]", None),
    ],
)
def test_finds_the_mpi_library_in_the_memory_map(monkeypatch, line, path):
    monkeypatch.setattr(Path, "read_text", lambda self, **_: line + "\n")
    result = environment.libmpi_path()
    assert result is None if path is None else path in result

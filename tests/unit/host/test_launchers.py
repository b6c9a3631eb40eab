"""Recognition of launchers, and of interactive shells that look like their ranks."""

import os
import subprocess
import sys
from contextlib import contextmanager

import pytest

import dsgd_bench as db
from dsgd_bench.batch.slurm import step
from dsgd_bench.cli import dispatch
from dsgd_bench.host import environment
from dsgd_bench.pytorch.job import user_loop
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.ranks import launch

STEP = {"SLURM_JOB_ID": "7", "SLURM_STEP_ID": "0", "SLURM_PROCID": "0"}

SHELL_STEP = STEP | {
    "SLURM_STEP_NUM_TASKS": "4",
    "SLURM_PTY_PORT": "4000",
    "PMI_RANK": "0",
    "PMI_SIZE": "4",
    "PMI_FD": "9",
    "PALS_RANKID": "0",
    "PMIX_MCA_psec": "native",
}


@pytest.fixture
def set_variables(monkeypatch):
    """Return a function that replaces the whole environment."""
    return lambda variables: monkeypatch.setattr(os, "environ", variables)


@pytest.mark.parametrize(
    ("variables", "size"),
    [
        ({"PMI_ID": "1", "PMI_PORT": "node:1"}, None),
        (STEP | {"PMI_ID": "1", "SLURM_STEP_NUM_TASKS": "1"}, None),
        (STEP | {"PMI_ID": "1", "SLURM_STEP_NUM_TASKS": "2"}, None),
        ({"PMIX_RANK": "1"}, None),
        ({"PALS_RANKID": "1", "PALS_LOCAL_SIZE": "2"}, None),
        ({"ALPS_APP_PE": "1"}, None),
        ({"JSM_NAMESPACE_RANK": "1", "JSM_NAMESPACE_SIZE": "6"}, 6),
        ({"FLUX_TASK_RANK": "1", "FLUX_JOB_SIZE": "6"}, 6),
        ({"MV2_COMM_WORLD_RANK": "1", "MV2_COMM_WORLD_SIZE": "6", "PMI_ID": "1"}, 6),
        (STEP | {"PALS_RANKID": "1", "SLURM_STEP_NUM_TASKS": "6"}, 6),
    ],
)
def test_recognizes_the_second_rank(variables, size, set_variables, capsys):
    set_variables(variables)
    assert environment.is_rank()
    assert not user_loop.is_alone()
    assert (environment.launcher_rank(), environment.launcher_world_size()) == (1, size)
    assert dispatch.main(["list"]) == 0
    assert "a launcher has started list several times" in capsys.readouterr().err


@pytest.mark.parametrize(
    "variables", [{}, STEP, STEP | {"SLURM_STEP_NUM_TASKS": "1", "PALS_RANKID": "0"}]
)
def test_batch_scripts_and_single_tasks_are_not_ranks(variables, set_variables, capsys):
    set_variables(variables)
    assert not environment.is_rank()
    assert user_loop.is_alone()
    assert dispatch.main(["list"]) == 0
    assert not capsys.readouterr().err


@contextmanager
def task(*arguments):
    """Run bash as the task of a step; yield the variables that its commands get."""
    with subprocess.Popen(
        ["/bin/bash", *arguments],
        env=SHELL_STEP,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        bufsize=0,
    ) as shell:
        shell.stdin.write(b"echo\n")
        shell.stdout.readline()
        yield SHELL_STEP | {"SLURM_TASK_PID": str(shell.pid)}


def test_a_command_in_an_interactive_shell_launches_its_own_ranks(set_variables):
    with task("--norc") as variables:
        set_variables(variables)
        assert not environment.is_rank()
        assert environment.launcher_rank() is None
        machine = Machine(launcher=("srun", "-n", "{ranks}"))
        passed = launch.launcher_environment(4, machine, sys.executable)
    assert passed["SLURM_OVERLAP"] == "1"
    assert {"SLURM_JOB_ID", "PMIX_MCA_psec"} <= set(passed)
    assert not {"PMI_FD", "PMI_SIZE", "SLURM_STEP_NUM_TASKS"} & set(passed)


def test_ranks_launched_from_an_interactive_shell_are_ranks(set_variables):
    with task("--norc") as variables:
        set_variables(variables | {"MPI_LOCALRANKID": "0"})
        assert environment.launcher_world_size() == 4


def test_a_script_under_srun_pty_is_a_rank():
    with task("-c", "read; echo; read") as variables:
        assert not step.shell_variables(variables)


@pytest.fixture
def torchrun(monkeypatch, tmp_path):
    """Be torchrun's first process of 2 x 4, in a folder that must stay empty."""
    variables = {"LOCAL_RANK": "0", "LOCAL_WORLD_SIZE": "4", "WORLD_SIZE": "8"}
    for name, value in (variables | {"TORCHELASTIC_RUN_ID": "none"}).items():
        monkeypatch.setenv(name, value)
    monkeypatch.chdir(tmp_path)
    yield "mpiexec -hosts HOST1,HOST2 -ppn 4 -n 8 dsgd-bench run"
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "line",
    [
        *("run smoke --results mine", "simulate sweep", "tune smoke", "smoke"),
        *("submit sweep --machine slurm-cpu", "efficiency smoke", "papers"),
    ],
)
def test_torchrun_starts_no_study_by_a_command(line, torchrun, capsys):
    assert dispatch.main(line.split()) == 2
    (message,) = capsys.readouterr().err.splitlines()
    assert torchrun in message
    assert f"dsgd-bench {line}" in message


@pytest.mark.parametrize("function", ["run", "simulate", "tune", "efficiency"])
def test_torchrun_starts_no_study_from_python(function, torchrun):
    with pytest.raises(db.LaunchError, match=torchrun):
        getattr(db, function)("smoke")

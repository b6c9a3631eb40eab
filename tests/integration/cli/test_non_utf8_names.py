"""Arguments and file names that are not valid UTF-8, such as Latin-1 ones."""

import argparse
import os
import shutil
from pathlib import Path

import pytest

from dsgd_bench import cli
from dsgd_bench.cli import dispatch
from dsgd_bench.errors import LaunchError
from dsgd_bench.trace import command_record
from tests.support.paths import ROOT

JOBS = ROOT / "jobs"

LATIN1_NAME = os.fsdecode("café".encode("latin-1"))

STUDY = """
[study]
ranks = 2
budget = { steps = 3 }
[problem]
kind = "quadratic"
[algorithm]
kind = "allreduce"
[compute]
mode = "emulated"
seconds = 0.01
"""

MACHINE = """
launcher = ["true", "-n", "{ranks}"]
[slurm]
template = "mpich.sbatch.j2"
time = "01:00:00"
ranks_per_node = 2
"""

VALUES = {"--set": f'problem.kind="{LATIN1_NAME}"'}
"""Values for options that need more than a plain word."""

COMMANDS = (
    *("run", "simulate", "replay", "plan", "submit", "status", "report", "probe"),
    *("compare", "archive", "history", "timeline", "bundle", "verify"),
)
"""User-facing commands that accept free-form arguments."""


@pytest.fixture(autouse=True)
def working_folder(tmp_path, monkeypatch):
    """Write a study to the working folder and prevent commands from launching ranks."""

    def nothing(*_, **__):
        raise LaunchError("nothing is started here")

    (tmp_path / "study.toml").write_text(STUDY)
    monkeypatch.setattr("dsgd_bench.host.processes.running", nothing)
    monkeypatch.setattr("dsgd_bench.report.figures.registry.CASE_FIGURES", ())
    monkeypatch.setattr("dsgd_bench.report.figures.key.plans.FIGURES", ())


def value_options(name):
    """Return the options of a command that take a value."""
    (subparsers,) = [
        action
        for action in dispatch.parser()._actions
        if isinstance(action, argparse._SubParsersAction)
    ]
    actions = subparsers.choices[name]._actions
    return [
        action.option_strings[-1]
        for action in actions
        if action.option_strings and action.nargs != 0
    ]


@pytest.mark.parametrize("name", COMMANDS)
@pytest.mark.slow
def test_non_utf8_argument_gives_no_traceback(command, name):
    subject = {
        "probe": [],
        "submit": ["study.toml", "--machine", "none"],
        "compare": ["study.toml", LATIN1_NAME],
    }
    argv = subject.get(name, ["study.toml"])
    for option in value_options(name):
        words = [*argv, option, VALUES.get(option, LATIN1_NAME)]
        if (name, option) == ("submit", "--set"):  # the machine file is read first
            words += ["--machine", "slurm-cpu", "--dry-run"]
        status, output = command(name, *words)
        assert status in (0, cli.USAGE_ERROR, cli.FAILED), (option, output)
        if option == "--set":
            assert "is not UTF-8" in output
            assert output.count("\n") == 1


def test_a_non_utf8_command_line_is_recorded_as_unknown(command):
    command("run", "study.toml", "--results", LATIN1_NAME)
    (recorded,) = command_record.read(Path(LATIN1_NAME, "study"))
    assert recorded.configurations
    assert not recorded.line


def test_rejects_a_non_utf8_study_name(command):
    Path(f"{LATIN1_NAME}.toml").write_text(STUDY)
    status, output = command("plan", f"{LATIN1_NAME}.toml")
    assert status == cli.USAGE_ERROR
    assert "is not valid UTF-8: rename the file" in output


@pytest.mark.parametrize("within", [False, True])
@pytest.mark.slow
def test_commands_work_in_a_non_utf8_folder(command, monkeypatch, within):
    here = Path(LATIN1_NAME)
    here.mkdir()
    (here / "study.toml").write_text(STUDY)
    (here / "machine.toml").write_text(MACHINE)
    for template in JOBS.glob("*.j2"):
        shutil.copy(template, here)
    if within:
        monkeypatch.chdir(here)
        here = Path()
    study, results = here / "study.toml", ("--results", here / "results")
    machine = ("--machine", here / "machine.toml")
    assert command("plan", study, *machine)[0] == 0
    assert command("simulate", study, *results)[0] == 0
    assert command("status", study, *results)[0] == 0
    assert command("report", here / "results", "--mllog")[0] == 0
    (trace,) = here.glob("results/study/*/trace.h5")
    assert command("replay", trace, "--json", here / "replay.json")[0] == 0
    # job scripts are UTF-8, so the job would not find the folder
    other = ("--results", here / "other")
    status, output = command("submit", study, *machine, *other)
    assert status == cli.USAGE_ERROR
    assert "cannot be used in a job script" in output

"""Arguments and file names that are not valid UTF-8, such as Latin-1 ones."""

import argparse
import os
import shutil
from pathlib import Path

import pytest

from dsgd_bench import cli
from dsgd_bench.cli import dispatch
from dsgd_bench.errors import LaunchError
from tests.support.paths import ROOT

JOBS = ROOT / "jobs"

CAFE = os.fsdecode("café".encode("latin-1"))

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

VALUES = {"--set": f'problem.kind="{CAFE}"'}
"""Values for options that need more than a plain word."""

STARTED = (
    *("run", "simulate", "replay", "plan", "submit", "status", "report", "probe"),
    *("compare", "archive", "history", "timeline", "bundle", "verify"),
)
"""User-facing commands that accept free-form arguments."""


@pytest.fixture(autouse=True)
def here(tmp_path, monkeypatch):
    """Write a study to the working folder and prevent commands from launching ranks."""

    def nothing(*_, **__):
        raise LaunchError("nothing is started here")

    (tmp_path / "study.toml").write_text(STUDY)
    monkeypatch.setattr("dsgd_bench.host.processes.run", nothing)
    monkeypatch.setattr("dsgd_bench.report.figures.registry.CASE_FIGURES", ())


def options(verb):
    """Return the options of a command that take a value."""
    (verbs,) = [
        action
        for action in dispatch.parser()._actions
        if isinstance(action, argparse._SubParsersAction)
    ]
    actions = verbs.choices[verb]._actions
    return [
        action.option_strings[-1]
        for action in actions
        if action.option_strings and action.nargs != 0
    ]


@pytest.mark.parametrize("verb", STARTED)
@pytest.mark.slow
def test_a_word_that_is_no_utf_8_is_no_traceback(command, verb):
    subject = {
        "probe": [],
        "submit": ["study.toml", "--machine", "none"],
        "compare": ["study.toml", CAFE],
    }
    words = subject.get(verb, ["study.toml"])
    for option in options(verb):
        status, said = command(verb, *words, option, VALUES.get(option, CAFE))
        assert status in (0, cli.USAGE_ERROR, cli.FAILED), (option, said)
        if option == "--set":
            assert "is not UTF-8" in said
            assert said.count("\n") == 1


def test_a_study_of_such_a_name_is_refused(command):
    Path(f"{CAFE}.toml").write_text(STUDY)
    status, said = command("plan", f"{CAFE}.toml")
    assert status == cli.USAGE_ERROR
    assert "is not valid UTF-8: rename the file" in said


@pytest.mark.parametrize("within", [False, True])
@pytest.mark.slow
def test_all_files_may_lie_in_a_folder_of_such_a_name(command, monkeypatch, within):
    here = Path(CAFE)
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
    status, said = command("submit", study, *machine, *other)
    assert status == cli.USAGE_ERROR
    assert "cannot be used in a job script" in said

"""A study, a Slurm machine file and minimal fake commands, for tests of submission."""

import os
import re
import shlex
import shutil
import time
from pathlib import Path

import h5py
import pytest

from dsgd_bench.batch.groups import Submission
from dsgd_bench.batch.slurm import script
from dsgd_bench.cli import dispatch
from dsgd_bench.config import read_machine, read_study
from dsgd_bench.config.identity import trial_id
from dsgd_bench.study.submission import submit
from tests.support.paths import ROOT
from tests.support.processes.slurm_environment import leave_slurm

TEMPLATES_FOLDER = ROOT / "jobs"

STUDY = """
[study]
ranks = [4, 1]
repeats = 3
budget = { steps = 100 }
[problem]
kind = "quadratic"
[algorithm]
kind = "allreduce"
[compute]
mode = "emulated"
seconds = 0.36
"""

MACHINE = """
launcher = ["srun", "-n", "{ranks}"]
stop_margin = 90
[slurm]
template = "mpich.sbatch.j2"
time = "01:00:00"
ranks_per_node = 3
cores_per_rank = 2
"""

FAKE_COMMANDS = {
    "sbatch": """
        echo "$@" >>{0}/sent
        while [ -e {0}/wait ]; do sleep 0.02; done
        if [ -e {0}/refusal ]; then cat {0}/refusal >&2; exit 1; fi
        job=$((100 + $(wc -l <{0}/sent)))
        echo "$job|PENDING" >>{0}/queue
        echo "$job;cluster" """,
    "squeue": """
        case $* in *--format=%e*) cat {0}/end; exit; esac
        cat {0}/queue""",
    "sacct": """
        if [ -e {0}/accounting ]; then cat {0}/accounting; exit; fi
        echo "Slurm accounting storage is disabled" >&2; exit 1""",
    "scontrol": """
        case $* in *"show config" | *"show partition") exit; esac
        echo "$@" >>{0}/control
        if [ -e {0}/known ]; then cat {0}/known; exit; fi
        echo "slurm_load_jobs error: Invalid job id specified" >&2; exit 1""",
    "module": """
        printf '%s\\n' "$@" >>{0}/modules""",
    "python": """
        env | grep -E '^(SLURM|DSGD|SRUN)' >{0}/environment
        printf '%s\\n' "$@" >{0}/words
        while [ -e {0}/wait ]; do
            if [ -e "$DSGD_BENCH_STOP" ]; then exit 75; fi
            sleep 0.02
        done
        exit "$(cat {0}/status)" """,
}
"""Command name -> script; {0} is the folder through which tests control it."""


def replace_in_file(path, *changes):
    text = path.read_text()
    for old, new in changes:
        assert old in text
        text = text.replace(old, new)
    path.write_text(text)


def build_submission(files, *changes):
    return Submission(
        read_study(files / "study.toml", changes),
        changes,
        read_machine(files / "machine.toml"),
        files / "machine.toml",
        files / "results",
    )


def render_scripts(submission):
    folder = submission.folder / "jobs" / "0001"
    groups = submit.plan_submission(submission).groups
    return [script.render(submission, group, folder) for group in groups]


def parse_sbatch_options(text):
    """Parse #SBATCH lines as Slurm does: with quoting, but no command substitution."""
    lines = re.findall(r"^#SBATCH (.*)$", text, re.MULTILINE)
    arguments = [word for line in lines for word in shlex.split(line)]
    pairs = (word.partition("=") for word in arguments)
    return {name: value for name, _, value in pairs}


def run_submit(*arguments, expected=0):
    command = ["submit", "study.toml", "--machine", "machine.toml", *arguments]
    assert dispatch.main(command) == expected


def submitted_folders(slurm):
    """Return the folders of the jobs that were submitted."""
    path = slurm / "sent"
    lines = path.read_text().splitlines() if path.exists() else []
    assert all(line.startswith("--parsable ") for line in lines)
    return [Path(line.split()[-1]).parent.name for line in lines]


def wait_for(path):
    end = time.monotonic() + 30
    while not path.exists():
        assert time.monotonic() < end, f"{path} did not appear"
        time.sleep(0.02)


def write_marker(submission, trial, name, text=""):
    folder = submission.folder / trial_id(trial)
    folder.mkdir(parents=True)
    (folder / name).write_text(text)
    if name == "READY":
        with h5py.File(folder / "trace.h5", "w") as trace:
            trace.attrs["dsgd_fabric"] = "mpi"


@pytest.fixture
def slurm_control(tmp_path, monkeypatch):
    """Install fake Slurm commands; return their control folder."""
    folder, programs = tmp_path / "slurm", tmp_path / "bin"
    folder.mkdir()
    programs.mkdir()
    for name, body in FAKE_COMMANDS.items():
        path = programs / name
        path.write_text("#!/bin/bash\n" + body.format(folder) + "\n")
        path.chmod(0o755)
    (folder / "queue").touch()
    (folder / "end").touch()
    (folder / "status").write_text("0")
    monkeypatch.setenv("PATH", f"{programs}:{os.environ['PATH']}")
    leave_slurm(monkeypatch)
    return folder


@pytest.fixture
def submit_folder(tmp_path, monkeypatch):
    """Put a study, a machine and the templates into the working folder."""
    place = tmp_path / "work"
    place.mkdir()
    monkeypatch.chdir(place)
    for path in TEMPLATES_FOLDER.glob("*.j2"):
        shutil.copy(path, place)
    (place / "study.toml").write_text(STUDY)
    (place / "machine.toml").write_text(MACHINE)
    return place

"""Fake Slurm commands with scripted responses, which keep track of job names."""

import os
import re
import shlex
import shutil
from pathlib import Path

import pytest

from dsgd_bench.batch import records
from dsgd_bench.batch.slurm import commands
from dsgd_bench.cli import dispatch
from tests.support.paths import ROOT
from tests.support.processes.slurm_environment import leave_slurm

JOBS = ROOT / "jobs"

STUDY = """
[study]
ranks = 2
repeats = 3
budget = { steps = 100 }
[problem]
kind = "quadratic"
[algorithm]
kind = "allreduce"
"""

MACHINE = """
launcher = ["true", "-n", "{ranks}"]
[slurm]
template = "mpich.sbatch.j2"
time = "01:00:00"
ranks_per_node = 2
"""

SCRIPT_HEADER = """#!/bin/bash
env >{0}/environment-$(basename $0)
echo "$@" >>{0}/asked-$(basename $0)
"""

COMMANDS = {
    "sbatch": """
for word; do case $word in --job-name=*) name=${{word#--job-name=}}; esac; done
job=$((100 + $(wc -l <{0}/asked-sbatch)))
queued() {{ echo "$job|PENDING|$name" >>{0}/queue; }}
if [ -e {0}/answer ]; then . {0}/answer; exit; fi
queued; echo $job""",
    "squeue": """
if [ -e {0}/queue-says ]; then . {0}/queue-says; exit; fi
cat {0}/queue""",
    "sacct": """
if [ ! -e {0}/accounts ]; then echo "accounting is disabled" >&2; exit 1; fi
case $* in
*--name=*) sed -n 's/|\\([^|]*\\)$/|\\1/p' {0}/accounts ;;
*) cut -d'|' -f1,2 {0}/accounts ;;
esac""",
    "scontrol": """
echo "slurm_load_jobs error: Invalid job id specified" >&2; exit 1""",
}
"""Command name -> script; {0} is the folder through which tests control it."""


class FakeSlurm:
    """The control folder of the fake commands, with a study in the working folder."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.results = Path("results/study")

    def set_sbatch_script(self, body: str) -> None:
        """Set the script that sbatch runs; in it, `queued` enqueues job $job."""
        (self.folder / "answer").write_text(body)

    def submit(self, *arguments: str, study: str = "study.toml") -> int:
        """Submit and return the exit status."""
        return dispatch.main(["submit", study, "--machine", "machine.toml", *arguments])

    def sbatch_calls(self) -> int:
        """Return how often sbatch was called."""
        path = self.folder / "asked-sbatch"
        return len(path.read_text().splitlines()) if path.exists() else 0

    def environment_of(self, command: str) -> dict[str, str]:
        """Return the environment of the last call of a command."""
        lines = (self.folder / f"environment-{command}").read_text().splitlines()
        return dict(line.split("=", 1) for line in lines if "=" in line)

    def queue(self, state: str) -> None:
        """Put all jobs in the given state."""
        path = self.folder / "queue"
        lines = [line.split("|") for line in path.read_text().splitlines()]
        path.write_text("".join(f"{job}|{state}|{name}\n" for job, _, name in lines))

    def records(self) -> dict[Path, records.JobRecord]:
        """Return the stored job records."""
        return records.read_records(self.results / "jobs")


def install_fake_slurm(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeSlurm:
    """Put the commands on PATH, and a study and machine file in the working folder."""
    folder, programs, working_folder = (
        tmp_path / name for name in ("slurm", "bin", "work")
    )
    for path in (folder, programs, working_folder):
        path.mkdir()
    for name, body in COMMANDS.items():
        path = programs / name
        path.write_text((SCRIPT_HEADER + body).format(folder) + "\n")
        path.chmod(0o755)
    (folder / "queue").touch()
    monkeypatch.setenv("PATH", f"{programs}:{os.environ['PATH']}")
    leave_slurm(monkeypatch)
    monkeypatch.chdir(working_folder)
    for path in JOBS.glob("*.j2"):
        shutil.copy(path, working_folder)
    Path("study.toml").write_text(STUDY)
    Path("machine.toml").write_text(MACHINE)
    return FakeSlurm(folder)


def read_job_command(folder: Path) -> list[str]:
    """Return the arguments of dsgd-bench in the script of a job."""
    script = (folder / "job.sh").read_text().replace("\\\n", "")
    (line,) = re.findall(r"-m dsgd_bench (.*) &", script)
    return [word.replace("$folder", str(folder)) for word in shlex.split(line)]


def shorten_timeout(response, monkeypatch):
    """Shorten the timeout only for the command that does not respond."""
    if response.startswith("sleep"):
        monkeypatch.setattr(commands, "TIMEOUT_SECONDS", 4.0)

"""The ten commands of docs/how-to/cluster.md, run as written."""

import re
import shutil
import sys
from pathlib import Path

import pytest

from dsgd_bench.study.ranks import launch
from tests.integration.slurm.virtual_cluster import (
    FAMILY,
    ROOT,
    Slurm,
    wait_until,
)

PAGE = ROOT / "docs/how-to/cluster.md"
IGNORED_FILES = shutil.ignore_patterns(
    ".git", ".venv*", ".*_cache", "__pycache__", "build", "data", "results"
)


def commands() -> list[str]:
    section = PAGE.read_text().partition("## From login node to report")[2]
    section = section.partition("\n## ")[0]
    return re.findall(r"^    (\S.*)$", section, re.MULTILINE)


class NewUser:
    """A new user who types commands on the login node, in order."""

    def __init__(self, slurm: Slurm) -> None:
        self.slurm = slurm
        self.folder = slurm.folder / "dsgd-bench"
        self.left = commands()

    def type(self, beginning: str) -> str:
        """Run the page's next command, checking its prefix; return its output."""
        command = self.left.pop(0)
        assert command.startswith(beginning)
        line = f"cd {self.folder} && source .venv/bin/activate && {command}"
        variables = {"EDITOR": "true", "PYTHONPATH": str(self.folder)}
        done = self.slurm("bash", "-c", line, **variables)
        output = done.stdout + done.stderr
        assert done.returncode == 0, f"{command}\n{output}"
        return output

    def clone_and_install(self) -> None:
        """Emulate the first two commands using the existing checkout and environment.

        The clone is a copy, so that uncommitted changes are tested too. The environment
        is the one that runs the tests, which `make install` created.
        """
        assert self.left.pop(0) == "git clone $REPOSITORY dsgd-bench && cd dsgd-bench"
        shutil.copytree(ROOT, self.folder, ignore=IGNORED_FILES, symlinks=True)
        assert self.left.pop(0) == "make install && source .venv/bin/activate"
        bin_ = self.folder / ".venv" / "bin"
        bin_.mkdir(parents=True)
        (bin_ / "activate").write_text(
            f"PATH={bin_}:{Path(sys.executable).parent}:$PATH\n"
        )
        program = bin_ / "dsgd-bench"
        program.write_text(f'#!/bin/sh\nexec {sys.executable} -m dsgd_bench "$@"\n')
        program.chmod(0o755)


def shorten(study: Path) -> None:
    """Reduce the 14 trials to seven short ones; the submit tests run all 14."""
    text = study.read_text()
    assert "[1, 4]" in text
    study.write_text(text.replace("[1, 4]", "1"))


def enable_yielding(machine: Path) -> None:
    """Edit the machine file for a two-core site, so that waiting ranks yield."""
    lines = [
        f'{name} = "{value}"' for name, value in launch.YIELD_VARIABLES[FAMILY].items()
    ]
    machine.write_text("\n".join([machine.read_text(), "[env]", *lines, ""]))


def parse_job_id(output: str) -> str:
    found = re.search(r"^job (\d+):", output, re.MULTILINE)
    assert found, output
    return found[1]


@pytest.mark.skipif(FAMILY != "mpich", reason="the page takes the environment of MPICH")
@pytest.mark.timeout(400, method="signal")
def test_documented_commands_lead_from_login_node_to_report(slurm):
    user = NewUser(slurm)
    assert len(user.left) == 10
    user.clone_and_install()
    shorten(user.folder / "configs" / "smoke.toml")
    user.type("dsgd-bench new machine")
    enable_yielding(user.folder / "cluster.toml")
    assert "4 started in one MPI job" in user.type("salloc")
    assert "trials" in user.type("dsgd-bench plan")
    dry = user.type("dsgd-bench submit")
    assert "#SBATCH --ntasks=4" in dry
    assert "nothing was submitted" in dry
    first = parse_job_id(user.type("dsgd-bench submit"))

    # cancel the job as soon as one of the seven trials has finished
    results = user.folder / "results" / "smoke"
    wait_until(lambda: len([*results.glob("*/READY")]) > 0, 60, slurm.report(first))
    slurm.check_output("scancel", first)
    assert slurm.wait(first, seconds=30)["JobState"] == "CANCELLED"
    wait_until(lambda: not slurm.jobs(), 30)
    status_output = user.type("dsgd-bench status")
    assert re.search(r"\d +finished", status_output)
    finished = len([*results.glob("*/READY")])
    assert 0 < finished < 7

    second = parse_job_id(user.type("dsgd-bench submit"))
    ended = slurm.wait(second, seconds=200)
    assert ended["JobState"] == "COMPLETED", slurm.report(second)()
    ran = re.findall(": (?:finished|missed the target)", slurm.output(second))
    assert len(ran) == 7 - finished
    assert len([*results.glob("*/READY")]) == 7
    assert "allreduce" in user.type("dsgd-bench report")
    assert (results / "report.html").exists()
    assert user.left == []

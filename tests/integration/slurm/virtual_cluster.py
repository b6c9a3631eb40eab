"""Helpers that submit, query, await and clean up jobs on the virtual cluster."""

import os
import re
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import pytest

from dsgd_bench.study.ranks import launch
from tests.support.paths import ROOT

SCRIPT = ROOT / "jobs" / "emulate" / "slurm.sh"

FAMILY = launch.mpi_family(launch.find_launcher("mpiexec", sys.executable))
LAUNCHERS = {
    "mpich": {
        "srun": ["srun", "--mpi=pmi2", "-K1", "-n", "{ranks}"],
        "mpiexec": ["mpiexec", "-n", "{ranks}"],
    },
    "openmpi": {"mpirun": ["mpirun", "--bind-to", "none", "-n", "{ranks}"]},
    "intel": {"mpiexec": ["mpiexec", "-n", "{ranks}"]},
}.get(FAMILY, {})
"""Name -> launcher command inside an allocation, for this environment's MPI."""

ENDED = {"COMPLETED", "FAILED", "CANCELLED", "TIMEOUT", "NODE_FAIL", "DEADLINE"}
"""Terminal job states."""

TEST_SECONDS = 600  # many times what a test takes on two busy cores
JOB_SECONDS = 360
COMMAND_SECONDS = 60  # Slurm commands take milliseconds, dsgd-bench a second
RETRY_SECONDS = (1, 5)  # seconds to wait before each retry of an unanswered query

MACHINE = """
launcher = {launcher}
{more}
[env]
"""


def clean_environment() -> dict[str, str]:
    """Return this process's environment without any enclosing Slurm job."""
    return {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("SLURM_", "PMI", "OMPI_COMM"))
    }


def run_cluster_script(
    *arguments: str, check: bool = True, **extra: str
) -> subprocess.CompletedProcess[str]:
    """Run the cluster script; if it fails, include its output in the error."""
    done = subprocess.run(
        [SCRIPT, *arguments],
        env={**os.environ, **extra},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=90,
        check=False,
    )
    if check and done.returncode:
        pytest.fail(f"slurm.sh {' '.join(arguments)}: {done.stdout}{done.stderr}")
    return done


@dataclass
class Slurm:
    """One test's view of the cluster, with its own submission folder."""

    env: dict[str, str]
    folder: Path

    def __call__(
        self, *arguments: object, seconds: float = COMMAND_SECONDS, **extra: str
    ) -> subprocess.CompletedProcess[str]:
        """Run a command on the login node without checking its exit status."""
        return subprocess.run(
            [str(word) for word in arguments],
            cwd=self.folder,
            env={**self.env, "COLUMNS": "200", **extra},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=seconds,
            check=False,
        )

    def check_output(self, *arguments: object) -> str:
        """Run a Slurm command that must succeed; return its output."""
        done = self(*arguments)
        if done.returncode:
            pytest.fail(describe_failure(done))
        return done.stdout

    def query(self, *arguments: object) -> str:
        """Run a read-only Slurm command, with retries; return its output.

        On a busy machine, the controller fails to answer about once in tens of
        thousands of queries.
        """
        for pause in RETRY_SECONDS:
            done = self(*arguments)
            if not done.returncode:
                return done.stdout
            time.sleep(pause)
        return self.check_output(*arguments)

    def dsgd_bench(
        self, *arguments: object, **extra: str
    ) -> subprocess.CompletedProcess[str]:
        return self(sys.executable, "-m", "dsgd_bench", *arguments, **extra)

    def write(self, name: str, text: str) -> Path:
        path = self.folder / name
        path.write_text(text)
        return path

    def machine(self, launcher: list[str], extra: str = "") -> Path:
        """Write a machine file whose ranks yield the CPU while they wait."""
        lines = [
            f'{key} = "{value}"'
            for key, value in launch.YIELD_VARIABLES[FAMILY].items()
        ]
        text = MACHINE.format(launcher=launcher, more=extra) + "\n".join(lines)
        return self.write("machine.toml", text + "\n")

    def submit(self, body: str, *options: str, nodes: int = 2) -> str:
        """Submit a batch script with 2 ranks per node; return the job id.

        In the script, ``$PYTHON`` is the interpreter that runs the tests.
        """
        arguments = ["sbatch", "--parsable", f"--nodes={nodes}", "--ntasks-per-node=2"]
        arguments += ["--time=10", "--open-mode=append", "--output=%x-%j.out", *options]
        text = f"#!/bin/bash\nPYTHON={sys.executable}\n{body}\n"
        return self.check_output(*arguments, self.write("job.sh", text)).strip()

    def show(self, job: str) -> dict[str, str]:
        """Return the controller's record of a job."""
        text = self.query("scontrol", "--oneliner", "show", "job", job)
        return dict(re.findall(r"(\S+?)=(\S*)", text))

    def wait(
        self, job: str, *states: str, seconds: float = JOB_SECONDS
    ) -> dict[str, str]:
        """Wait until a job is in one of the given states (by default, has ended)."""
        wanted = set(states) or ENDED
        wait_until(
            lambda: self.show(job)["JobState"] in wanted, seconds, self.report(job)
        )
        return self.show(job)

    def start_now(self, job: str) -> None:
        """Start a requeued job now; Slurm would hold it for two minutes."""
        self.wait(job, "PENDING", "RUNNING")
        time.sleep(2)  # nodes record job revocation times in whole seconds
        self.check_output("scontrol", "update", f"jobid={job}", "StartTime=now")

    def output(self, job: str) -> str:
        """Return a job's output so far."""
        return self.printed(f"*-{job}.out")

    def printed(self, files: str = "*.out") -> str:
        """Return the output that this test's jobs wrote to matching files."""
        paths = sorted(self.folder.rglob(files))
        return "".join(path.read_text(errors="replace") for path in paths)

    def report(self, job: str) -> Callable[[], str]:
        return lambda: f"{self.show(job)}\n{self.output(job)}"

    def jobs(self) -> list[str]:
        """Return this test's pending and running jobs."""
        listed = self.query("squeue", "-h", "-o", "%A %Z")
        rows = [line.split() for line in listed.split("\n")]
        return [row[0] for row in rows if row and row[1].startswith(str(self.folder))]

    def cancel_all(self) -> None:
        if jobs := self.jobs():
            self.check_output("scancel", *jobs)
            wait_until(lambda: not self.jobs(), 30)


def describe_failure(done: subprocess.CompletedProcess[str]) -> str:
    """Describe a failed command: its arguments, exit status and output."""
    arguments = " ".join(map(str, done.args))
    return f"{arguments}: status {done.returncode}: {done.stdout}{done.stderr}"


def wait_until(
    condition: Callable[[], bool], seconds: float, describe: Callable[[], str] = str
) -> None:
    """Poll until a condition holds; fail with `describe` on timeout."""
    end = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > end:
            pytest.fail(f"nothing happened within {seconds} s: {describe()}")
        time.sleep(0.3)  # most conditions start a process

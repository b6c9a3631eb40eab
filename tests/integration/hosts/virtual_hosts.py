"""Helpers that emulate hosts on this machine and run programs on them."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec
import pytest

from dsgd_bench.config import read_machine
from dsgd_bench.host import processes
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.ranks import launch
from tests.support.paths import ROOT

SCRIPT = ROOT / "jobs/emulate/hosts.sh"
EXIT_UNSUPPORTED = 77
TIMEOUT_SECONDS = 100
"""Timeout far above the duration of any job here, so that a hang ends the test."""


@dataclass
class Hosts:
    """The emulated hosts with one name prefix; other hosts are not touched."""

    prefix: str

    def script(self, *arguments: object, check: bool = True) -> str:
        """Run hosts.sh and return its stdout and stderr."""
        done = self.attempt(*arguments)
        if check and done.returncode:
            pytest.fail(f"hosts.sh {arguments}: {done.stdout}")
        return done.stdout

    def attempt(
        self, *arguments: object, **options: Any
    ) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [SCRIPT, "--prefix", self.prefix, *map(str, arguments)],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
            **options,
        )

    def namespaces(self) -> list[str]:
        paths = Path("/run/netns").glob(f"{self.prefix}*")
        return sorted(path.name for path in paths)

    def processes(self) -> list[int]:
        """Return the processes that run in any of the namespaces."""
        return [
            int(pid)
            for name in self.namespaces()
            for pid in subprocess.run(
                ["ip", "netns", "pids", name],
                capture_output=True,
                text=True,
                check=True,
            ).stdout.split()
        ]

    def empty(self) -> bool:
        return eventually(lambda: not self.processes())

    @property
    def machine(self) -> Machine:
        """The shipped machine file, adapted to work from any folder."""
        machine = read_machine(ROOT / "jobs/emulate/hosts.toml")
        # mpi4py replaces the first path entry with the script's folder
        path = os.pathsep.join((str(Path(__file__).parent), str(ROOT)))
        variables = {"DSGD_BENCH_HOSTS": self.prefix, "PYTHONPATH": path}
        return msgspec.structs.replace(
            machine,
            launcher=(str(SCRIPT), *machine.launcher[1:]),
            env=machine.env | variables,
        )

    def machine_file(self, folder: Path) -> Path:
        """Write the machine file for use on the command line."""
        machine = self.machine
        lines = [f"launcher = {json.dumps(machine.launcher)}", "[env]"]
        lines += [f"{name} = {json.dumps(text)}" for name, text in machine.env.items()]
        path = folder / "machine.toml"
        path.write_text("\n".join(lines))
        return path

    def start(
        self,
        ranks: int,
        arguments: list[str],
        log: Path,
        *,
        seconds: int = TIMEOUT_SECONDS,
    ) -> int:
        """Run a program on `ranks` hosts for at most `seconds`; return its status."""
        python, machine = sys.executable, self.machine
        command = [
            *launch.launcher_command(ranks, machine, python),
            python,
            "-m",
            "mpi4py",
        ]
        return processes.run(
            ["timeout", str(seconds), *command, *arguments],
            launch.launcher_environment(ranks, machine, python),
            log,
        )

    def answer(
        self, folder: Path, name: str, *arguments: object, ranks: int = 4
    ) -> Any:
        """Run a function of `ranks.py` on some hosts; return every rank's result."""
        answer, log = folder / "answer.json", folder / "log.txt"
        answer.unlink(missing_ok=True)
        program = [str(Path(__file__).parent / "ranks.py"), str(answer), name]
        status = self.start(ranks, [*program, *map(str, arguments)], log)
        assert status == 0, log.read_text()
        return json.loads(answer.read_text())


def eventually(condition: Callable[[], bool], seconds: float = 20.0) -> bool:
    end = time.monotonic() + seconds
    while not (done := condition()) and time.monotonic() < end:
        time.sleep(0.05)
    return done


def start_hosts(hosts: Hosts, *arguments: object) -> None:
    done = hosts.attempt("up", *arguments)
    if done.returncode == EXIT_UNSUPPORTED:
        pytest.skip(done.stdout.strip())
    if done.returncode:
        pytest.fail(done.stdout)

"""Recorder of the stored data of one version: results, checkpoints, archive, bundle.

    PYTHONPATH=TREE python tests/integration/compat/record_data.py NAME [--release]

TREE is an unpacked source tree. Its own commands write the data into the current
directory, which must be empty; the result is packed as ``NAME.tar.xz``. Traces record
host names and paths, so run it in a container or under neutral names.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from pathlib import Path

import dsgd_bench
from tests.integration.compat import (
    released_names,
)

TREE = Path(dsgd_bench.__file__).parents[1]
COMMAND = [sys.executable, "-P", "-m", "dsgd_bench"]
TIMEOUT = 600
STOPPED = 75

PROJECT = """\
import importlib, os, sys
sys.path.append(os.path.join(os.path.dirname(__file__), "src"))

class Bowl:
    samples = 256
    def __init__(self, *, dimension: int = 6):
        self.dimension = dimension * importlib.import_module("size").VALUE
    def gradient(self, x, indices, out):
        out[:] = x - importlib.import_module("center").VALUE / 3
        return float(out @ out) / 2
"""

STUDY = """\
[study]
ranks = 3
budget = {{ steps = {steps} }}

[problem]
kind = "quadratic"
dimension = 6

[optimizer]
lr = 0.05
momentum = 0.5

[compute]
mode = "emulated"
seconds = {seconds}

[measure]
target = {{ loss = 1.7 }}
snapshots = 4
"""

ALGORITHMS = {
    "allreduce": 'kind = "allreduce"',
    "adpsgd": 'kind = "adpsgd"',
    "asgd": 'kind = "asgd"',
    "sgp": 'kind = "sgp"',
    "osgp": 'kind = "osgp"\nweights = false',
}


MARKED_BENCHMARK = (
    *("run", "standard", "--set=study.ranks=2", "--set=study.repeats=1"),
    *("--set=algorithm.kind=sgp", "--set=slowdown.kind=none"),
    *("--set=problem.dimension=4096", "--set=study.budget.steps=12"),
)


def write_study(name, kinds, *, steps=8, seconds=0.002):
    entries = (ALGORITHMS.get(kind, f'kind = "{kind}"') for kind in kinds)
    tables = "".join(f"\n[[algorithm]]\n{entry}\n" for entry in entries)
    text = STUDY.format(steps=steps, seconds=seconds) + tables
    Path(f"{name}.toml").write_text(text)
    return f"{name}.toml"


def run(*arguments):
    command = [*COMMAND, *arguments]
    return subprocess.check_output(command, text=True, timeout=TIMEOUT)


def record_bundle(out, *folders):
    """Write a bundle as without matplotlib; figures would be most of the fixture."""
    code = (
        "import runpy, sys; sys.modules['matplotlib'] = None;"
        "runpy.run_module('dsgd_bench', run_name='__main__')"
    )
    command = [sys.executable, "-P", "-c", code, "bundle", *folders, "--out", out]
    subprocess.run(command, check=True, timeout=TIMEOUT)


def record_results(command, name, kinds):
    """Run a study to its end; keep its FOM lines and machine-readable results."""
    keep_figures(name, run(command, write_study(name, kinds)))


def keep_figures(name, output):
    lines = output.splitlines()
    figures = "".join(f"{line}\n" for line in lines if line.startswith("FOM "))
    Path(f"{name}.fom").write_text(figures)


def record_checkpoint(kind):
    """Stop a trial halfway; keep its folder, and the trace of this version's resume."""
    name = f"stopped-{kind}"
    study = write_study(name, [kind], steps=16, seconds=0.1)
    stop, folder = Path("stop").resolve(), Path("results", name)
    environment = os.environ | {"DSGD_BENCH_STOP": str(stop)}
    with subprocess.Popen([*COMMAND, "run", study], env=environment) as process:
        while process.poll() is None and not any(folder.glob("*/rank-0000.h5")):
            time.sleep(0.02)
        time.sleep(0.3)
        stop.touch()
        if process.wait(TIMEOUT) != STOPPED:
            sys.exit(f"{study} was not stopped")
    stop.unlink()
    shutil.copytree(folder, Path("resumed", name))
    run("run", study, "--results", "resumed")


def record_project():
    """Simulate a problem that loads one module when it is built, and one later."""
    Path("src").mkdir()
    for name in "size", "center":
        Path(f"src/{name}.py").write_text("VALUE = 2\n")
    Path("bowl.py").write_text(PROJECT)
    study = write_study("project", ["allreduce"])
    run("simulate", study, "--set=problem.kind='bowl.py:Bowl'", "-j1")
    record_bundle("project.tar.gz", "results/project", "--include-source")
    run("archive", "results/project", "results/measured", "--to=project.db")


def record_release():
    """Record measured and simulated results, their tables, and checkpoints."""
    record_results("run", "measured", ALGORITHMS)
    record_results("simulate", "simulated", ALGORITHMS)
    released_names.write_tables(run)
    record_checkpoints()


def record_checkpoints():
    for kind in ("allreduce", "sgp", "asgd"):
        record_checkpoint(kind)


def record_other_formats():
    """Record a machine profile, an archive, a bundle, and the shipped files."""
    probe = ["probe", "-m", "8:64K", "-i", "3"]
    subprocess.run(
        ["mpiexec", "-n", "2", *COMMAND, *probe], check=True, timeout=TIMEOUT
    )
    if "archive" in run("--help"):
        run("archive", "results/measured")
        record_bundle("bundle.tar.gz", "results/measured")
        shutil.copytree(TREE / "dsgd_bench/algorithms", "algorithms")
    for folder in ("configs", "jobs"):
        shutil.copytree(TREE / folder, folder)


def record_job(*arguments):
    """Submit a study to a mock of Slurm that accepts the job and never starts it."""
    with tempfile.TemporaryDirectory() as mocks:
        outputs = {"sbatch": "echo 1", "squeue": "", "sacct": "", "scontrol": ""}
        for name, output in outputs.items():
            Path(mocks, name).write_text(f"#!/bin/sh\n{output}\n")
            Path(mocks, name).chmod(0o755)
        subprocess.run(
            [*COMMAND, *arguments],
            env=os.environ | {"PATH": f"{mocks}{os.pathsep}{os.environ['PATH']}"},
            check=True,
            timeout=TIMEOUT,
        )


def portable(member):
    """Drop rendered reports, logs and caches, and the owner of every other file."""
    path = Path(member.name)
    unneeded = {".png", ".svg", ".html", ".md", ".txt", ".pyc", ".sh", ".xz"}
    if path.parts[0] == "queued" or path.name.startswith(
        ("gradient-seconds", "pending")
    ):
        unneeded = set()
    if path.suffix in unneeded or path.name in ("__pycache__", ".lock"):
        return None
    return member.replace(uid=0, gid=0, uname="", gname="", deep=False)


def pack(name):
    paths = sorted(Path().iterdir())
    with tarfile.open(f"{name}.tar.xz", "w:xz") as archive:
        for path in paths:
            archive.add(path, filter=portable)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("name", help="commit or tag of the tree")
    parser.add_argument("--release", action="store_true", help="record every format")
    arguments = parser.parse_args()
    if arguments.release:
        record_release()
        record_other_formats()
    else:
        record_results("run", "measured", ["allreduce", "adpsgd"])
        record_checkpoints()
        keep_figures("standard", run(*MARKED_BENCHMARK))
        record_project()
    pack(arguments.name)


if __name__ == "__main__":
    main()

"""Run test suites, with and without MPI, and add up their results.

    python tests/run.py [SUITE ...] [-- options for pytest]

``tests/suites.py`` defines the suites; the default is ``quick``. All are run even if
one fails. A test that runs on several ranks counts once per launch, with its worst
outcome. The last line is ``N passed, N failed, N skipped``, and the exit status is 1 if
anything failed. JUnit reports of all ranks are left in build/tests.

Every rank runs this file too, as ``python tests/run.py rank N FOLDER``. It stops unless
there are N ranks: pytest-mpi skips tests when there are too few, so a launcher that
does not belong to the MPI library would look like success.
"""

import os
import shutil
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from xml.etree import ElementTree

from tests.suites import SUITES, TORCH_FILES, Launch

ROOT = Path(__file__).resolve().parent.parent
REPORTS = ROOT / "build" / "tests"
DEVICE = "DSGD_BENCH_TEST_DEVICE"
KERNELS = "DSGD_BENCH_KERNELS"
LAUNCH_SECONDS = 3600
"""Time limit of one launch. Every test has its own, shorter limit."""
TEARDOWN_SECONDS = 60
NO_TESTS = 5
"""Exit status of pytest when nothing was selected."""
SAMPLE_OPTIONS = {"": [], "all": ["--sample"], "slow": ["--sample-slow"]}
WORST = ("passed", "skipped", "failed")


def main(arguments: list[str]) -> int:
    if arguments[:1] == ["rank"]:
        return as_rank(int(arguments[1]), Path(arguments[2]), arguments[3:])
    # Otherwise hundreds of processes would each compile the package.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    cut = arguments.index("--") if "--" in arguments else len(arguments)
    names, options = arguments[:cut] or ["quick"], arguments[cut + 1 :]
    if unknown := [name for name in names if name not in SUITES]:
        sys.exit(f"unknown suite {unknown[0]}; choose from {', '.join(SUITES)}")
    total: Counter[str] = Counter()
    for name in names:
        for number, launch in enumerate(SUITES[name], 1):
            if not launch.device.startswith("cuda") or has_gpu():
                total += run(f"{name}-{number}", launch, options)
    print(summary(total))
    return 1 if total["failed"] else 0


def has_gpu() -> bool:
    """Return whether there is a usable GPU; print the reason if not."""
    from dsgd_bench import arrays
    from dsgd_bench.errors import ConfigError

    try:
        arrays.get_device("cuda")
    except ConfigError as error:
        print(f"contracts on a GPU: skipped, since {error}", flush=True)
        return False
    return True


def summary(total: Counter[str]) -> str:
    return ", ".join(
        f"{total[word]} {word}" for word in ("passed", "failed", "skipped")
    )


def command(launch: Launch, reports: Path) -> list[str]:
    """Return the command line of a launch."""
    from dsgd_bench.spec.machine import Machine
    from dsgd_bench.study.ranks.launch import launcher_command

    if launch.ranks:
        words = launcher_command(launch.ranks, Machine(), sys.executable)
        words += [sys.executable, "-m", "mpi4py", __file__]
        words += ["rank", str(launch.ranks), str(reports)]
    else:
        words = [sys.executable, "-m", "pytest", "--timeout=600"]
        words += [f"--junit-xml={reports / 'rank-0.xml'}"]
    if launch.parallel and not launch.ranks:
        workers = len(os.sched_getaffinity(0)) + launch.spare_workers
        words += ["-n", str(workers), "--dist", "worksteal"]
    words += ["-m", launch.markers, *SAMPLE_OPTIONS[launch.sample]]
    words += [f"--ignore=tests/{path}" for path in launch.without]
    words += [] if launch.torch else [f"--ignore-glob=*/{TORCH_FILES}"]
    words += [f"tests/{path}" for path in launch.paths]
    return [*words, "--continue-on-collection-errors"]


def run(name: str, launch: Launch, options: list[str]) -> Counter[str]:
    """Run one launch, print its result, and count its tests by outcome."""
    reports = REPORTS / f"{Path(sys.prefix).name}-{name}".lstrip(".")
    shutil.rmtree(reports, ignore_errors=True)
    reports.mkdir(parents=True)
    where = f" on {launch.ranks} ranks {launch.device}" if launch.ranks else ""
    where = where.rstrip() + (f" with {launch.kernels}" if launch.kernels else "")
    print(f"== {name}{where}: {' '.join(launch.paths)}", flush=True)
    started = time.monotonic()
    status = execute([*command(launch, reports), *options], launch)
    if status == NO_TESTS and options:  # the caller's -k matches in another launch
        status = 0
    results = [reports / f"rank-{rank}.xml" for rank in range(launch.ranks or 1)]
    count = Counter(worst(path for path in results if path.exists()).values())
    silent = [rank for rank, path in enumerate(results) if not path.exists()]
    if silent or (status != 0 and not count["failed"]):
        count["failed"] += 1
        print(f"{name} ended with status {status}; no report from ranks {silent}")
    if count["failed"]:
        show_others(reports)
    print(
        f"-- {name}: {summary(count)}, {time.monotonic() - started:.0f} s", flush=True
    )
    return count


def environment(launch: Launch) -> dict[str, str]:
    """Return the environment of a launch, which its tests' processes inherit."""
    from dsgd_bench.spec.machine import Machine
    from dsgd_bench.study.ranks.launch import YIELD_VARIABLES, launcher_environment

    env = launcher_environment(launch.ranks or 1, Machine(), sys.executable)
    env.setdefault("MPIEXEC_TIMEOUT", str(LAUNCH_SECONDS))
    if launch.parallel:  # a rank that spins would take its core from another test
        env = YIELD_VARIABLES["mpich"] | YIELD_VARIABLES["openmpi"] | env
    if launch.kernels:
        env[KERNELS] = launch.kernels
    if launch.torch:
        folders = env.get("PYTHONPATH"), str(ROOT / "tests/support/rare_collections")
        env["PYTHONPATH"] = os.pathsep.join(filter(None, folders))
    return env | {DEVICE: launch.device}


def execute(words: list[str], launch: Launch) -> int:
    """Run a command in the environment of a launch; return its exit status."""
    process = subprocess.Popen(
        words, cwd=ROOT, env=environment(launch), stdin=subprocess.DEVNULL
    )
    try:
        return process.wait(LAUNCH_SECONDS + 60)  # a launcher may ignore its own limit
    except subprocess.TimeoutExpired:
        return 124
    except KeyboardInterrupt:  # pytest got the signal too, and is tearing down fixtures
        with suppress(subprocess.TimeoutExpired):
            process.wait(TEARDOWN_SECONDS)
        sys.exit(130)
    finally:
        process.kill()
        process.wait()


def worst(reports: Iterable[Path]) -> dict[str, str]:
    """Return the outcome of every test, the worst over the given JUnit files."""
    outcomes: dict[str, str] = {}
    for report in reports:
        for case in ElementTree.parse(report).iter("testcase"):
            test = f"{case.get('classname')}::{case.get('name')}"
            kinds = {child.tag for child in case}
            outcome = (
                "failed"
                if kinds & {"failure", "error"}
                else "skipped"
                if "skipped" in kinds
                else "passed"
            )
            outcomes[test] = max(outcomes.get(test, outcome), outcome, key=WORST.index)
    return outcomes


def show_others(reports: Path) -> None:
    """Print the end of the output of all ranks except rank 0."""
    for path in sorted(reports.glob("rank-*.txt")):
        lines = path.read_text(errors="replace").splitlines()
        print(f"-- {path.stem}, last lines", *lines[-40:], sep="\n")


def as_rank(size: int, reports: Path, words: list[str]) -> int:
    """Run the tests as one rank; only rank 0 prints."""
    import pytest
    from mpi4py import MPI

    world = MPI.COMM_WORLD
    if world.size != size:
        from dsgd_bench.host import environment

        print(
            f"launched {size} ranks, but this one sees {world.size}: the launcher "
            f"does not belong to the MPI library {environment.libmpi_path()}; take "
            "the mpiexec of that library",
            file=sys.stderr,
        )
        return 2
    if world.rank:
        # Redirect the file descriptors, to capture stack dumps of hanging tests too.
        sink = os.open(reports / f"rank-{world.rank}.txt", os.O_WRONLY | os.O_CREAT)
        os.dup2(sink, 1)
        os.dup2(sink, 2)
    status = pytest.main(
        [
            "--with-mpi",
            "--timeout-method=thread",
            "-p",
            "no:cacheprovider",
            "--capture=sys",  # keeps output printed just before a rank aborts the job
            "--color=no",
            f"--junit-xml={reports / f'rank-{world.rank}.xml'}",
            *words,
        ]
    )
    # The first rank to exit with an error kills the others, so synchronize first.
    return world.allreduce(int(status), op=MPI.MAX)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

"""Unusual machines: clock offsets, CPU quotas, small /dev/shm and host names."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from dsgd_bench.host import cgroups, shared_memory
from dsgd_bench.trace import reader
from tests.integration.cli.command_line import TIMEOUT_SECONDS, CommandRunner
from tests.support.studies.small_study import small_study

LONG = small_study(budget="seconds = 60", seconds=0.01)

STEADY = small_study(budget="seconds = 1.5", seconds=0.03)


def is_permitted(*argv: str) -> bool:
    """Return whether the kernel permits a command."""
    try:
        process = subprocess.run(
            argv, check=False, capture_output=True, timeout=TIMEOUT_SECONDS
        )
    except FileNotFoundError:
        return False
    return process.returncode == 0


def value(message: str, name: str) -> float:
    (result,) = re.findall(rf"^FOM {name}\[\S+ (\S+) \S+$", message, re.MULTILINE)
    return float(result)


def write_unshare_machine(dsgd_bench: CommandRunner, name: str, *unshare: str) -> Path:
    """Write a machine file that starts all ranks except rank 0 through ``unshare``."""
    script = dsgd_bench.folder / f"{name}.sh"
    script.write_text(
        "#!/bin/sh\n"
        'test "${PMI_RANK:-$OMPI_COMM_WORLD_RANK}" = 0 && exec "$@"\n'
        f"exec unshare {' '.join(unshare)} " + '"$@"\n'
    )
    script.chmod(0o755)
    path = dsgd_bench.folder / f"{name}.toml"
    path.write_text(f'launcher = ["mpiexec", "-n", "{{ranks}}", "{script}"]\n')
    return path


def run(dsgd_bench: CommandRunner, machine: Path) -> tuple[str, reader.Trace]:
    results = dsgd_bench.folder / machine.stem
    study = dsgd_bench.study(text=STEADY)
    process = dsgd_bench("run", study, "--machine", machine, "--results", results)
    assert process.returncode == 0, process.stdout + process.stderr
    (path,) = results.glob("tiny/*/trace.h5")
    return process.stdout, reader.open_trace(path)


@pytest.mark.exhaustive
@pytest.mark.library
def test_hosts_with_the_same_name_count_as_two_nodes(dsgd_bench):
    shifted = ("--time", "--monotonic", "5000")
    if not is_permitted("unshare", *shifted, "--uts", "hostname", "other"):
        pytest.skip("time namespaces cannot be made here")
    named = ("--uts", "sh", "-c", "'hostname other; exec \"$@\"'", "sh")
    one, of_one = run(dsgd_bench, write_unshare_machine(dsgd_bench, "one", *shifted))
    two, of_two = run(
        dsgd_bench, write_unshare_machine(dsgd_bench, "two", *shifted, *named)
    )
    for result in (of_one, of_two):
        assert result.provenance["clocks"] == [0, 1]
        offsets = result["clock_offset_start"]
        assert offsets[0] == 0
        assert offsets[1] == pytest.approx(5000, abs=1)
    assert len(set(of_one.provenance["hosts"])) == 1
    assert len(set(of_two.provenance["hosts"])) == 2
    # Steps are long, so machine load hardly matters. Staleness would be 0 if the clock
    # offset were ignored.
    for message in (one, two):
        assert value(message, "staleness_mean") == pytest.approx(1, abs=0.5)
        assert "DSGD_BENCH_RESULT OK" in message


@pytest.mark.slow
def test_a_group_can_write_all_results_under_its_umask(dsgd_bench):
    previous = os.umask(0o002)
    try:
        process = dsgd_bench.start("run", dsgd_bench.study(), PYTHONPATH="")  # figures
    finally:
        os.umask(previous)
    output, errors = process.communicate(timeout=TIMEOUT_SECONDS)
    assert "DSGD_BENCH_RESULT OK" in output, errors
    paths = list((dsgd_bench.folder / "results").rglob("*"))
    assert {"trace.h5", "report.html"} <= {path.name for path in paths}
    assert [path for path in paths if path.stat().st_mode & 0o060 != 0o060] == []


@pytest.mark.slow
def test_rejects_links_of_an_unknown_host(dsgd_bench):
    machine = dsgd_bench.machine(
        "[links]\nbandwidth = 1e9\nhosts = { nowhere = 1e8 }\n"
    )
    process = dsgd_bench("run", dsgd_bench.study(), "--machine", machine)
    assert process.returncode == 1
    message = process.stdout + process.stderr
    assert "links.hosts in the machine file lists nowhere, but the ranks of" in message
    assert "Traceback" not in message


@pytest.fixture
def half_a_core():
    """Return a command prefix that applies a real cgroup quota of half a core."""
    for group in cgroups.find_cgroups("cpu"):
        folder = group.folder / f"dsgd-bench-test-{os.getpid()}"
        try:
            folder.mkdir()
            if group.version == 1:
                (folder / "cpu.cfs_period_us").write_text("100000")
                (folder / "cpu.cfs_quota_us").write_text("50000")
            else:
                (folder / "cpu.max").write_text("50000 100000")
        except OSError:
            if folder.exists():
                folder.rmdir()
            continue
        yield ["sh", "-c", f'echo 0 > {folder}/cgroup.procs; exec "$@"', "sh"]
        folder.rmdir()
        return
    pytest.skip("no control group with a CPU quota can be made here")


@pytest.mark.exhaustive
def test_doctor_plan_and_report_show_a_cpu_quota(dsgd_bench, half_a_core):
    def message(*argv: object) -> str:
        process = subprocess.run(
            [*half_a_core, *dsgd_bench.argv(*argv)],
            cwd=dsgd_bench.folder,
            env=dsgd_bench.environment(),
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        return " ".join((process.stdout + process.stderr).split())

    measured = small_study().partition("[compute]")[0]
    study = dsgd_bench.study(text=measured)
    assert "2 ranks on 0.5 cores: the cores are oversubscribed" in message("doctor")
    assert "2 ranks on 0.5 cores (cgroup CPU quota: 0.5)" in message("plan", study)
    report = message("run", study, "--results", "r")
    assert "2 ranks on 0.5 cores: ranks compete for cores" in report
    (path,) = (dsgd_bench.folder / "r").glob("tiny/*/trace.h5")
    result = reader.open_trace(path)
    assert result.provenance["host"]["cpu_quota"] == 0.5
    assert result["shares_core"].tolist() == [1, 1]


@pytest.fixture
def small_shm(dsgd_bench):
    """Return a function that runs a command with a /dev/shm of the given MiB."""
    mount = "mount -t tmpfs -o size={}m none /dev/shm"
    if not is_permitted("unshare", "--mount", "sh", "-c", mount.format(1)):
        pytest.skip("no file system can be mounted on /dev/shm here")

    def small(mib: int, *argv: str) -> str:
        script = f'{mount.format(mib)}; exec "$@"'
        process = subprocess.run(
            ["unshare", "--mount", "sh", "-c", script, "sh", *argv],
            cwd=dsgd_bench.folder,
            env=dsgd_bench.environment(),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        return process.stdout + process.stderr

    return small


@pytest.mark.library
@pytest.mark.slow
def test_small_shm_error_gives_required_and_available_size(dsgd_bench, small_shm):
    study = dsgd_bench.study()
    named = "2 ranks on one host need about 16 MiB of shared memory, but /dev/shm has"
    assert named in small_shm(1, *dsgd_bench.argv("plan", study))
    doctor = " ".join(small_shm(1, *dsgd_bench.argv("doctor")).split())
    assert named in doctor
    run = small_shm(1, *dsgd_bench.argv("run", study))
    # Open MPI continues without shared memory, so there is no error to explain.
    assert named in run or "DSGD_BENCH_RESULT OK" in run


INTERRUPTED = """
import os, signal, subprocess, sys, time
from pathlib import Path
from dsgd_bench.host import shared_memory
how, *command = sys.argv[1:]

def ranks():
    return sorted(Path("/dev/shm").glob(shared_memory.RECORD_PREFIX + "*"))

run = subprocess.Popen(command, stdout=subprocess.DEVNULL,
    preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL))
end = time.monotonic() + 60
while time.monotonic() < end:
    if len(ranks()) == 2 and all('"files": [[' in p.read_text() for p in ranks()):
        break
    time.sleep(0.05)
else:
    sys.exit("the ranks never came")
before = sorted(os.listdir("/dev/shm"))
noted = "".join(p.name + p.read_text() for p in ranks())
first = int(ranks()[0].name.removeprefix(shared_memory.RECORD_PREFIX))
if how == "rank":
    os.kill(first, signal.SIGKILL)
elif how == "launcher":
    children = Path(f"/proc/{run.pid}/task/{run.pid}/children").read_text().split()
    os.kill(int(children[0]), signal.SIGKILL)
else:
    os.kill(run.pid, signal.SIGKILL if how == "run" else signal.SIGINT)
run.wait()
if how == "run":  # it could remove nothing: whoever comes next does
    notes = lambda: shared_memory._read_records(Path("/dev/shm"))
    while any(shared_memory._is_rank_running(note) for _, note in notes()):
        time.sleep(0.05)
    shared_memory.remove_leftovers()
after = sorted(os.listdir("/dev/shm"))
if not shared_memory.sees_all_processes():  # a container keeps what no note names
    after = [name for name in after if name in noted]
print(before, "->", after)
"""


@pytest.mark.library
@pytest.mark.parametrize("how", ["rank", "launcher", "run", "interrupt"])
@pytest.mark.slow
def test_killed_processes_leave_nothing_in_shared_memory(dsgd_bench, small_shm, how):
    study = dsgd_bench.study(text=LONG)
    command = dsgd_bench.argv("run", study)
    message = small_shm(64, sys.executable, "-c", INTERRUPTED, how, *command)
    assert "-> []" in message, message
    assert "dsgd-bench-rank-" in message  # there was a segment to remove


# A window's backing file has a name for less than a millisecond. To hit that interval
# reliably, limit the file size: the kernel kills the rank when MPI enlarges the file.
ALLOCATING = """
import resource, signal, sys
from dsgd_bench.study.ranks import rank_process
fabric = rank_process.connect(2)
from mpi4py import MPI
fabric.comm.Barrier()
signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
for limit in resource.RLIMIT_CORE, resource.RLIMIT_FSIZE:
    resource.setrlimit(limit, (0, 0))
getattr(MPI.Win, sys.argv[1])(2**20, comm=fabric.comm)
"""

SWEPT = """
import os, sys
from pathlib import Path
from dsgd_bench.host import processes, shared_memory
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.ranks import launch
two = 2, Machine(), sys.executable
sweep = shared_memory.remove_leftovers
shared_memory.remove_leftovers = list  # keep the files until they have been listed
command = launch.launcher_command(*two) + sys.argv[1:]
processes.run(command, launch.launcher_environment(*two), Path("log"))
empty = [path for path in shared_memory.SHM.iterdir() if not path.stat().st_size]
sweep()
print(len(empty), "unfinished ->", os.listdir(shared_memory.SHM))
"""


@pytest.mark.library
@pytest.mark.skipif(
    not shared_memory.sees_all_processes(),
    reason="this container does not see all processes of its machine",
)
@pytest.mark.parametrize("call", ["Allocate", "Allocate_shared"])
@pytest.mark.slow
def test_rank_killed_during_window_allocation_leaves_nothing(small_shm, call):
    rank = [sys.executable, "-m", "mpi4py", "-c", ALLOCATING, call]
    message = small_shm(64, sys.executable, "-c", SWEPT, *rank)
    assert "1 unfinished -> []" in message, message

"""Tasks run in forked processes only where that is safe, and always give a result."""

import os
import signal
import subprocess
import sys
from types import SimpleNamespace

import pytest

from dsgd_bench.host import environment, parallel, provenance
from dsgd_bench.host.parallel import LIMIT_VARIABLE

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux forks")

PREAMBLE = """
import multiprocessing, os, sys, threading
import numpy, threadpoolctl
from dsgd_bench.host import parallel

parallel.count_cores, parent = lambda: 3, os.getpid()
threadpoolctl.threadpool_limits(3, "blas")  # starts its threads, whatever the cores
"""

RESULTS = """
fault, child_has_begun = None, multiprocessing.Event()

def task(number):
    if os.getpid() == parent:
        assert not forks or child_has_begun.wait(50)
        return number, False
    child_has_begun.set()
    if fault:
        fault()
    return number, True

def fork(real_fork=os.fork):
    if len(forks) == max_forks:
        raise BlockingIOError
    forks.append(real_fork())
    return forks[-1]

forks, max_forks, os.fork = [], None, fork
{change}
results = parallel.run_tasks([lambda k=k: task(k) for k in range(5)], 4)
assert [number for number, _ in results] == list(range(5))
assert not multiprocessing.active_children()
print(len(forks), any(is_from_child for _, is_from_child in results))
"""

ENDLESS = """
def task():
    try:
        os.write(1, b"began\\n")
        while True:
            threading.Event().wait(0.01)
    finally:
        os.write(1, b"ended\\n")

try:
    parallel.run_tasks([task] * 3, 3)
except KeyboardInterrupt:
    assert not multiprocessing.active_children()
"""


def start(program):
    return subprocess.Popen(
        [sys.executable, "-c", PREAMBLE + program],
        env=os.environ | {LIMIT_VARIABLE: ""},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # noqa: PLW1509
    )


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ("", "2 True"),
        ("fault = lambda: os._exit(1)", "2 False"),
        ("fault = lambda: 1 / 0", "2 False"),
        ("max_forks = 1", "1 True"),
        ("max_forks = 0", "0 False"),
        (
            "threading.Thread(target=threading.Event().wait, daemon=True).start()",
            "0 False",
        ),
    ],
)
def test_results_are_complete_and_in_order(change, expected):
    with start(RESULTS.format(change=change)) as process:
        assert process.communicate(timeout=60) == (f"{expected}\n", "")


@pytest.mark.parametrize(
    ("send", "number", "cleanups"),
    [(os.killpg, signal.SIGINT, 3), (os.kill, signal.SIGKILL, 2)],
    ids=["ctrl-c", "killed-parent"],
)
def test_children_clean_up_and_end_with_the_parent(send, number, cleanups):
    with start(ENDLESS) as process:
        assert [process.stdout.readline() for _ in range(3)] == ["began\n"] * 3
        send(process.pid, number)
        # The pipes close only once every child has ended.
        assert process.communicate(timeout=60) == ("ended\n" * cleanups, "")


@pytest.fixture
def _large_host(monkeypatch):
    """Describe a single-threaded process of 10 bytes, with 8 cores and 200 bytes."""
    monkeypatch.setattr(os, "environ", {})
    monkeypatch.setattr(provenance, "usable_cores", lambda: 8)
    monkeypatch.setattr(environment, "available_memory", lambda: 200)
    monkeypatch.setattr(environment, "libmpi_path", lambda: None)
    monkeypatch.setattr(parallel, "measure_peak_bytes", lambda: 10)
    monkeypatch.setattr(parallel, "_has_other_threads", lambda: False)
    for name in ("mpi4py.MPI", "cupy", "torch.cuda"):
        monkeypatch.delitem(sys.modules, name, raising=False)


@pytest.mark.usefixtures("_large_host")
@pytest.mark.parametrize(
    ("variables", "task_bytes", "expected"),
    [
        ({}, (), 4),
        ({"SLURM_JOB_ID": "7", "SLURM_CPUS_ON_NODE": "16"}, (), 8),
        ({LIMIT_VARIABLE: "2"}, (), 2),
        ({LIMIT_VARIABLE: "many"}, (), 1),
        ({"PMI_SIZE": "2"}, (), 1),
        ({}, (0, 40, 0, 35), 2),
        ({}, (0, 500), 1),
    ],
)
def test_cores_and_memory_limit_the_processes(variables, task_bytes, expected):
    os.environ.update(variables)
    assert parallel.count_processes(20, task_bytes) == expected


@pytest.mark.usefixtures("_large_host")
@pytest.mark.parametrize(
    ("module", "is_initialized", "expected"),
    [
        ("mpi4py.MPI", True, 1),
        ("cupy", True, 1),
        ("torch.cuda", True, 1),
        ("torch.cuda", False, 2),
    ],
)
def test_a_process_with_mpi_or_cuda_never_forks(
    module, is_initialized, expected, monkeypatch
):
    loaded = SimpleNamespace(is_initialized=lambda: is_initialized)
    monkeypatch.setitem(sys.modules, module, loaded)
    assert parallel.count_processes(2) == expected


@pytest.mark.usefixtures("_large_host")
def test_mpi_without_mpi4py_also_prevents_forks(monkeypatch):
    monkeypatch.setattr(environment, "libmpi_path", lambda: "/usr/lib/libmpi.so")
    assert parallel.count_processes(2) == 1

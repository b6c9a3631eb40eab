"""Tasks run in forked processes only where that is safe, and always give a result."""

import os
import subprocess
import sys

import pytest

from dsgd_bench.host.parallel import LIMIT_VARIABLE

PROGRAM = """
import os, sys, threading
from dsgd_bench.host import parallel

parallel.count_cores, parent, dies = lambda: 2, os.getpid(), False

def task(number):
    if dies and os.getpid() != parent:
        os._exit(1)
    return number, os.getpid() != parent

def fork_once(forks=[os.fork]):
    if not forks:
        raise BlockingIOError
    return forks.pop()()

{change}
print(parallel.run_tasks([lambda k=k: task(k) for k in range(5)], 2))
"""


@pytest.mark.parametrize(
    "change",
    [
        "",
        "dies = True",
        "os.fork = fork_once",
        "threading.Thread(target=threading.Event().wait, daemon=True).start()",
        "sys.modules['mpi4py.MPI'] = os",
        "os.environ[parallel.LIMIT_VARIABLE] = '1'",
    ],
)
def test_results_are_complete_and_in_order(change):
    process = subprocess.run(
        [sys.executable, "-c", PROGRAM.format(change=change)],
        env=os.environ | {LIMIT_VARIABLE: "2", "OPENBLAS_NUM_THREADS": "1"},
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    is_forked = not change and sys.platform == "linux"
    assert process.stdout == f"{[(k, is_forked) for k in range(5)]}\n"
    assert not process.stderr

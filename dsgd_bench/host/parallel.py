"""The cores that a command may use by default, and forked processes that use them."""

import multiprocessing
import signal
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import BrokenExecutor, ProcessPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

from dsgd_bench.batch import job_env
from dsgd_bench.errors import ConfigError
from dsgd_bench.host import environment, processes, provenance

MAX_CORES_OUTSIDE_JOB = 4
"""Cores that are used on a host that others may share, such as a login node."""

LIMIT_VARIABLE = "DSGD_BENCH_MAX_PROCESSES"
"""Variable with which a site or a test suite lowers the default."""

T = TypeVar("T")

_inherited_tasks: list[Callable[[], Any]] = []


def count_cores() -> float:
    """Return the cores for this command; raise `ConfigError` for a bad variable."""
    if environment.is_rank():  # the launcher has started a copy for each core
        return 1
    allocated = environment.read_integer(job_env.job_variables().cpus)
    return min(provenance.usable_cores(), allocated or MAX_CORES_OUTSIDE_JOB)


def run_tasks(tasks: Sequence[Callable[[], T]], max_processes: int) -> list[T]:
    """Return the results of independent tasks, from forked processes if that is safe.

    Only the results must be picklable. If a process dies or cannot be started, this one
    repeats the remaining tasks.
    """
    results: list[T] = []
    with suppress(ConfigError, OSError, BrokenExecutor, NotImplementedError):
        if (count := _count_forks(max_processes)) > 1:
            context = multiprocessing.get_context("fork")
            others = set(multiprocessing.active_children())
            pool = ProcessPoolExecutor(count, context, _prepare_child, (tasks,))
            try:
                results.extend(pool.map(_run_inherited, range(len(tasks))))
            finally:
                pool.shutdown(cancel_futures=True)
                for child in set(multiprocessing.active_children()) - others:
                    child.kill()  # it was started before another fork failed
    return results + [task() for task in tasks[len(results) :]]


def _count_forks(limit: int) -> int:
    """Return 1 if a child could inherit another thread's locks, or MPI's state."""
    if limit < 2 or sys.platform != "linux" or "mpi4py.MPI" in sys.modules:
        return 1
    threads = len(list(Path("/proc/self/task").iterdir()))
    if threads > 1 or multiprocessing.current_process().daemon:
        return 1
    allowed = environment.read_integer(LIMIT_VARIABLE) or limit
    return int(min(limit, allowed, count_cores()))


def _prepare_child(tasks: Sequence[Callable[[], Any]]) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent handles Ctrl-C
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    processes.die_with_parent()
    _inherited_tasks[:] = tasks


def _run_inherited(index: int) -> Any:
    return _inherited_tasks[index]()

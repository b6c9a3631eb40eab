"""The cores and memory that a command may use, and forked processes that use them."""

import ctypes
import gc
import multiprocessing
import os
import resource
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from itertools import accumulate
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any, TypeVar

from threadpoolctl import ThreadpoolController

from dsgd_bench.batch import job_env
from dsgd_bench.errors import ConfigError
from dsgd_bench.host import environment, processes, provenance
from dsgd_bench.host.garbage import trim_heap
from dsgd_bench.io import printing

MAX_CORES_OUTSIDE_JOB = 4
"""Cores that are used on a host that others may share, such as a login node."""

LIMIT_VARIABLE = "DSGD_BENCH_MAX_PROCESSES"
"""Variable with which a site or a test suite lowers the default."""

MEMORY_SHARE = 0.5
"""Share of the available memory that is planned with, since the estimates are rough."""

CLEANUP_SECONDS = 2.0
"""Time in which a terminated child may remove a half-written file."""

INDEX_BYTES = 4
"""Size of a task's index in the pipe from which the processes take their work."""

T = TypeVar("T")


def count_cores() -> float:
    """Return the cores for this command; raise `ConfigError` for a bad variable."""
    if environment.is_rank():  # the launcher has started a copy for each core
        return 1
    allocated = environment.read_integer(job_env.job_variables().cpus)
    return min(provenance.usable_cores(), allocated or MAX_CORES_OUTSIDE_JOB)


def count_fitting(process_bytes: Sequence[int]) -> int:
    """Return how many processes fit in memory together, starting with the largest."""
    available = environment.available_memory()
    if available is None:
        return len(process_bytes)
    totals = accumulate(sorted(process_bytes, reverse=True))
    return sum(total <= MEMORY_SHARE * available for total in totals)


def measure_peak_bytes() -> int:
    """Return the peak resident memory of this process."""
    unit = 1 if sys.platform == "darwin" else 1024
    return unit * resource.getrusage(resource.RUSAGE_SELF).ru_maxrss


def count_processes(limit: int, task_bytes: Sequence[int] = ()) -> int:
    """Return how many processes `run_tasks` can use, including this one.

    `task_bytes` is the memory that each task adds to a copy of this process.
    """
    try:
        limit = min(limit, environment.read_integer(LIMIT_VARIABLE) or limit)
        if limit < 2 or not _can_fork():
            return 1
        own_bytes = measure_peak_bytes()
        needs = [own_bytes + added for added in task_bytes or [0] * limit]
        return max(1, int(min(limit, count_cores(), count_fitting(needs))))
    except (ConfigError, OSError):  # serial work depends on no variable, nor on /proc
        return 1


def _can_fork() -> bool:
    """Return False if a child would inherit MPI, CUDA or another thread's locks."""
    if sys.platform != "linux" or multiprocessing.current_process().daemon:
        return False
    if "mpi4py.MPI" in sys.modules or "cupy" in sys.modules:
        return False
    if "torch.cuda" in sys.modules and sys.modules["torch.cuda"].is_initialized():
        return False
    return not environment.libmpi_path() and not _has_other_threads()


def _has_other_threads() -> bool:
    """Return whether there are threads besides this one and OpenBLAS's own.

    Those start with NumPy and SciPy, and remain when the thread count is lowered. They
    are harmless, because OpenBLAS stops them before every fork.
    """
    threads = len(list(Path("/proc/self/task").iterdir()))
    pools = ThreadpoolController().select(internal_api="openblas")
    for library in pools.lib_controllers:
        if library.threading_layer != "pthreads":
            continue
        with suppress(ValueError):  # a build may hide these variables
            if ctypes.c_int.in_dll(library.dynlib, "blas_server_avail").value:
                size = ctypes.c_int.in_dll(library.dynlib, "blas_num_threads").value
                threads -= size - 1  # the size includes the calling thread
    return threads != 1


def run_tasks(tasks: Sequence[Callable[[], T]], max_processes: int) -> list[T]:
    """Return the results of independent tasks, sharing them with forked processes.

    The tasks start in their order, and only their results must be picklable. This
    process repeats the tasks of a child that dies, and any that raises an exception
    there. No child outlives the call.
    """
    results: dict[int, T] = {}
    count = count_processes(min(max_processes, len(tasks)))
    if count > 1:
        results = _share_tasks(tasks, count - 1)
    return [results[k] if k in results else task() for k, task in enumerate(tasks)]


def _share_tasks(tasks: Sequence[Callable[[], T]], children: int) -> dict[int, T]:
    """Work on the tasks together with `children`; return the results by index."""
    results: dict[int, T] = {}
    replies = []
    with ExitStack() as cleanup:
        trim_heap()  # each child would inherit the freed memory
        gc.freeze()  # a collection would copy all the pages that the processes share
        cleanup.callback(gc.unfreeze)
        with suppress(OSError):  # the user's limit of processes or open files
            queue = _open_queue(len(tasks), cleanup)
            for _ in range(children):
                replies.append(_start_child(tasks, queue, cleanup))
        if replies:
            _take_tasks(tasks, queue, results)
        for reply in replies:
            with suppress(EOFError, OSError):  # the child has died
                results |= reply.recv()
    return results


def _open_queue(count: int, cleanup: ExitStack) -> int:
    """Return a pipe with the tasks' indices; it needs no lock that a child can keep."""
    reader, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    cleanup.callback(os.close, reader)
    try:
        os.write(writer, b"".join(k.to_bytes(INDEX_BYTES) for k in range(count)))
    finally:
        os.close(writer)
    return reader


def _take_tasks(
    tasks: Sequence[Callable[[], T]], queue: int, results: dict[int, T]
) -> None:
    while encoded := os.read(queue, INDEX_BYTES):
        index = int.from_bytes(encoded)
        results[index] = tasks[index]()


def _start_child(
    tasks: Sequence[Callable[[], Any]], queue: int, cleanup: ExitStack
) -> Connection:
    """Fork a child that `cleanup` will end, and return the pipe for its results."""
    context = multiprocessing.get_context("fork")
    reader, writer = context.Pipe(duplex=False)
    cleanup.enter_context(reader)
    child = context.Process(target=_run_child, args=(tasks, queue, writer, os.getpid()))
    # The child keeps this mask for Ctrl-C, which only the parent handles.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT, signal.SIGTERM})
    try:
        with writer:
            child.start()
        cleanup.callback(_stop_child, child)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    return reader


def _run_child(
    tasks: Sequence[Callable[[], Any]], queue: int, reply: Connection, parent: int
) -> None:
    results: dict[int, Any] = {}
    with suppress(BaseException):  # the parent repeats the work, and reports any error
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})
        processes.die_with_parent()
        if os.getppid() == parent:  # otherwise it has died already
            with suppress(Exception):
                _take_tasks(tasks, queue, results)
            signal.signal(signal.SIGTERM, signal.SIG_DFL)  # no file is half-written
            printing.flush()  # the parent ends the child once it has the results
            reply.send(results)


def _stop_child(child: BaseProcess) -> None:
    try:
        child.terminate()
        child.join(CLEANUP_SECONDS)
    finally:
        child.kill()
        child.join()

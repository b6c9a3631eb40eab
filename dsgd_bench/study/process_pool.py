"""Helper processes that simulate trials or searches in parallel.

For a study, the main process plans each round of trials and offers it to its helpers.
Every process then picks trials that no other has locked, through the same folder locks
as separate commands that share a results folder.
"""

import gc
import multiprocessing
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import (
    FIRST_COMPLETED,
    ProcessPoolExecutor,
    ThreadPoolExecutor,
    as_completed,
    wait,
)
from concurrent.futures.process import BrokenProcessPool
from contextlib import contextmanager, suppress
from multiprocessing import resource_tracker
from multiprocessing.connection import Connection
from types import ModuleType
from typing import Any, TypeAlias, TypeVar

from threadpoolctl import ThreadpoolController, threadpool_limits

from dsgd_bench.errors import LaunchError
from dsgd_bench.host import environment
from dsgd_bench.host.garbage import collection_paused

HelperSetup: TypeAlias = Callable[[], Callable[[Any], object]]
"""A function that prepares a helper, and returns the function that does its tasks."""

_SPAWN = multiprocessing.get_context("spawn")
"""A forked child would inherit locks held by this process's threads."""

_Result = TypeVar("_Result")


class SilentDisplay:
    """A progress display without output, for all processes except the main one."""

    def expecting(self, *_: object) -> None:
        """Show nothing."""

    def starting(self, *_: object) -> None:
        """Show nothing."""

    def ended(self, *_: object) -> None:
        """Show nothing."""

    def running(self, *_: object) -> None:
        """Show nothing."""

    def evaluating(self, *_: object) -> None:
        """Show nothing."""


class _Helper:
    """A helper process, with a thread that waits for it in place of the caller."""

    def __init__(self, setup: HelperSetup, threads: int) -> None:
        self._pipe, other_end = _SPAWN.Pipe()
        # It is not a daemon, because a plug-in may start processes of its own.
        self._process = _SPAWN.Process(target=_run_helper, args=(other_end, threads))
        with other_end:
            self._process.start()
        self._task: object = None
        self._messenger = ThreadPoolExecutor(1)
        self.setup = self.latest = self._messenger.submit(self._call, setup)

    def assign(self, task: object) -> None:
        """Give the helper its next task, in place of one that it has not begun."""
        self._task = task
        if self.latest is self.setup or self.latest.running() or self.latest.done():
            self.latest = self._messenger.submit(lambda: self._call(self._task))

    def stop(self) -> None:
        """End the process and its thread."""
        self._process.kill()
        self._process.join()
        self._messenger.shutdown(cancel_futures=True)
        self._pipe.close()

    def _call(self, message: object) -> None:
        with suppress(EOFError, OSError):  # the others take over from a dead helper
            self._pipe.send(message)
            self._pipe.recv()


class HelperPool:
    """Up to `limit` helper processes, which start when there is work for them."""

    def __init__(self, limit: int, setup: HelperSetup) -> None:
        self.limit, self._setup = limit, setup
        self._helpers: list[_Helper] = []

    @property
    def is_busy(self) -> bool:
        """Whether any helper has yet to finish a task."""
        return not all(helper.latest.done() for helper in self._helpers)

    def offer(self, task: object, count: int) -> None:
        """Give the same task to at most `count` helpers, without waiting for any."""
        if (missing := min(count, self.limit) - len(self._helpers)) > 0:
            threads = count_blas_threads()
            try:
                with _starting_helpers():
                    for _ in range(missing):
                        self._helpers.append(_Helper(self._setup, threads))
            except OSError:  # the user's limit of processes or open files
                self.limit = len(self._helpers)
        idle_first = sorted(self._helpers, key=lambda helper: not helper.latest.done())
        for helper in idle_first[:count]:
            helper.assign(task)

    def wait(self, seconds: float) -> None:
        """Wait until a helper finishes its tasks, but for at most `seconds`."""
        tasks = [helper.latest for helper in self._helpers if not helper.latest.done()]
        wait(tasks, seconds, FIRST_COMPLETED)

    def finish(self) -> None:
        """Wait for the tasks of all helpers, except those that are still starting."""
        wait([helper.latest for helper in self._helpers if helper.setup.done()])

    def stop(self) -> None:
        """End all helpers at once."""
        for helper in self._helpers:
            helper.stop()


@contextmanager
def helper_processes(limit: int, setup: HelperSetup) -> Iterator[HelperPool]:
    """Yield a pool whose helpers end with the block, or if this process is killed."""
    pool = HelperPool(limit, setup)
    try:
        yield pool
        pool.finish()  # so that they release their locks
    finally:
        pool.stop()


def count_blas_threads() -> int:
    """Return the number of threads on which this process multiplies matrices."""
    libraries = ThreadpoolController().select(user_api="blas").info()
    return max((int(library["num_threads"] or 1) for library in libraries), default=1)


def map_unordered(
    function: Callable[..., _Result], calls: Sequence[tuple[Any, ...]], processes: int
) -> Iterator[tuple[int, _Result]]:
    """Call a function in parallel processes; yield each call's index and result.

    The processes are terminated when the iteration ends, and exit if this one is
    killed. With a single process, the calls are made here.

    Raises
    ------
    LaunchError
        If a process dies, for example for lack of memory.
    """
    processes = min(processes, len(calls))
    if processes <= 1:
        yield from ((index, function(*call)) for index, call in enumerate(calls))
        return
    others = set(multiprocessing.active_children())
    pool = ProcessPoolExecutor(processes, _SPAWN, _prepare_helper)
    try:
        with _starting_helpers():
            futures = {pool.submit(function, *call): i for i, call in enumerate(calls)}
        for future in as_completed(futures):
            yield futures[future], future.result()
    except BrokenProcessPool:
        raise LaunchError(
            "a helper process died, perhaps for lack of memory: run the command again "
            "with a lower -j; finished work is kept"
        ) from None
    finally:
        for helper in set(multiprocessing.active_children()) - others:
            helper.terminate()
        pool.shutdown(cancel_futures=True)


@contextmanager
def _starting_helpers() -> Iterator[None]:
    """Block Ctrl-C; helpers inherit the mask, so that only this process receives it."""
    resource_tracker.ensure_running()  # starting it later would unblock SIGINT
    old_mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        with _hide_main_module():
            yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, old_mask)


def _prepare_helper() -> None:
    threading.Thread(target=_exit_with_parent, daemon=True).start()
    environment.limit_threads()
    threadpool_limits(1, "blas")  # NumPy is loaded already


@contextmanager
def _hide_main_module() -> Iterator[None]:
    """Hide ``__main__`` so that spawned processes do not import it.

    Otherwise a script without a ``__name__ == "__main__"`` guard would start the
    simulation again in every helper.
    """
    main, sys.modules["__main__"] = sys.modules["__main__"], ModuleType("__main__")
    try:
        yield
    finally:
        sys.modules["__main__"] = main


def _run_helper(pipe: Connection, threads: int) -> None:
    """Receive a `HelperSetup` and then tasks, and acknowledge the end of each."""
    _prepare_helper()
    with suppress(Exception):  # the main process does the work, and reports any error
        with collection_paused():
            setup = pipe.recv()  # imports its modules
        work = setup()
        threadpool_limits(threads, "blas")  # their number affects the rounding
        gc.collect()
        gc.freeze()
        while True:
            pipe.send(None)
            work(pipe.recv())


def _exit_with_parent() -> None:
    """Exit as soon as the parent process has ended for any reason."""
    if parent := multiprocessing.parent_process():
        parent.join()
        os._exit(1)

"""Helper processes that simulate trials or searches in parallel.

For a study, each process picks trials that no other has locked. They coordinate
through the same folder locks as separate commands that share a results folder.
"""

import multiprocessing
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor, as_completed
from concurrent.futures.process import BrokenProcessPool
from contextlib import contextmanager, suppress
from multiprocessing import resource_tracker
from pathlib import Path
from types import ModuleType
from typing import Any, TypeAlias, TypeVar

from threadpoolctl import threadpool_limits

from dsgd_bench.errors import DsgdError, LaunchError
from dsgd_bench.host import environment
from dsgd_bench.plugins import loader
from dsgd_bench.spec.trial import Study

SimulateFunction: TypeAlias = Callable[[Study, Path, "SilentDisplay"], object]
"""A function that simulates all remaining trials of a study."""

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


@contextmanager
def helper_processes(
    count: int, simulate: SimulateFunction, study: Study, results: Path
) -> Iterator[Callable[[], bool]]:
    """Run `simulate` in `count` helper processes for the duration of the block.

    Yields a function that returns whether any helper is still alive. Helpers are
    terminated when the block ends, and exit if this process is killed.
    """
    arguments = simulate, study, results
    helpers = [
        _SPAWN.Process(target=_run_helper, args=arguments, daemon=True)
        for _ in range(count)
    ]
    try:
        with _starting_helpers():
            for helper in helpers:
                helper.start()
        yield lambda: any(helper.is_alive() for helper in helpers)
    finally:
        for helper in helpers:
            if helper.pid is not None:
                helper.terminate()
                helper.join()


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


def _run_helper(simulate: SimulateFunction, study: Study, results: Path) -> None:
    """Simulate the remaining trials; each outcome is recorded in the trial's folder."""
    _prepare_helper()
    for trial in study.trials:
        loader.trust(trial.sources)
    with suppress(DsgdError):  # the main process hits the same error and reports it
        simulate(study, results, SilentDisplay())


def _exit_with_parent() -> None:
    """Exit as soon as the parent process has ended for any reason."""
    if parent := multiprocessing.parent_process():
        parent.join()
        os._exit(1)

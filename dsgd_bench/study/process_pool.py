"""Helper processes that simulate the trials of one study in parallel.

Each process picks trials that no other has locked. They coordinate through the same
folder locks as separate commands that share a results folder.
"""

import multiprocessing
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from multiprocessing import resource_tracker
from pathlib import Path
from types import ModuleType
from typing import TypeAlias

from dsgd_bench.errors import DsgdError
from dsgd_bench.host import environment
from dsgd_bench.plugins import loader
from dsgd_bench.spec.trial import Study

SimulateFunction: TypeAlias = Callable[[Study, Path, "SilentDisplay"], object]
"""A function that simulates all remaining trials of a study."""


class SilentDisplay:
    """A progress display without output, for all processes except the main one."""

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
    # A forked child would inherit locks held by this process's threads.
    context = multiprocessing.get_context("spawn")
    arguments = simulate, study, results
    helpers = [
        context.Process(target=_run_helper, args=arguments, daemon=True)
        for _ in range(count)
    ]
    resource_tracker.ensure_running()  # starting it later would unblock SIGINT
    # Helpers inherit the mask, so only this process gets Ctrl-C, once all have started.
    old_mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        with _hide_main_module():
            for helper in helpers:
                helper.start()
        signal.pthread_sigmask(signal.SIG_SETMASK, old_mask)
        yield lambda: any(helper.is_alive() for helper in helpers)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, old_mask)
        for helper in helpers:
            if helper.pid is not None:
                helper.terminate()
                helper.join()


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
    threading.Thread(target=_exit_with_parent, daemon=True).start()
    environment.limit_threads()
    for trial in study.trials:
        loader.trust(trial.sources)
    with suppress(DsgdError):  # the main process hits the same error and reports it
        simulate(study, results, SilentDisplay())


def _exit_with_parent() -> None:
    """Exit as soon as the parent process has ended for any reason."""
    if parent := multiprocessing.parent_process():
        parent.join()
        os._exit(1)

"""Child processes, such as a loader's, that outlive a stop signal to their rank.

Launchers and Slurm signal all processes, and a loader process that dies makes its rank
raise. PyTorch replaces a loader's handler, so the signals are blocked instead, and a
thread waits for SIGTERM. A spawned child runs this file before it has a search path, so
the file imports no other module of the package.

POSIX does not queue SIGTERM, so the rank's ``terminate()`` is lost if the child has not
yet taken another sender's signal. At exit, the rank therefore repeats the call.
"""

import multiprocessing
import multiprocessing.util
import os
import signal
import threading
from collections.abc import Callable, Collection, Sequence
from functools import cache, partial
from typing import Any

POLL_SECONDS = 1.0
"""Interval at which a child checks that its rank still runs, and vice versa."""

HandledSignals = Callable[[], Collection[signal.Signals]]
"""Returns the signals that the rank survives at present."""


def shield_forked_children(handled: HandledSignals) -> None:
    """Shield the children that are forked while SIGTERM is `handled`."""

    def prepare() -> None:
        if signal.SIGTERM in handled():
            _end_daemons_at_exit()

    def shield() -> None:
        if signal.SIGTERM in handled():  # they inherit the handlers of other signals
            signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
            _start_waiting(os.getppid())

    if hasattr(signal, "sigtimedwait"):
        os.register_at_fork(before=prepare, after_in_child=shield)


@cache
def shield_spawned_children(handled: HandledSignals) -> None:
    """Shield the children of the start methods ``spawn`` and ``forkserver``.

    No public hook runs in them before they have imported PyTorch, which takes seconds.
    But they inherit the signal mask from the function that starts them.
    """
    spawn = getattr(multiprocessing.util, "spawnv_passfds", None)
    if spawn is not None and hasattr(signal, "sigtimedwait"):
        multiprocessing.util.spawnv_passfds = partial(_spawn, spawn, handled)


def _spawn(
    spawn: Callable[..., int],
    handled: HandledSignals,
    path: Any,
    args: Sequence[Any],
    passfds: Sequence[int],
) -> int:
    args, signals = list(args), handled()
    index = args.index("-c") + 1 if "-c" in args else 0
    is_server = "multiprocessing.forkserver" in str(args[index])
    if not signals or not (is_server or "multiprocessing.spawn" in str(args[index])):
        return spawn(path, args, passfds)
    if signal.SIGTERM in signals:
        _end_daemons_at_exit()
        call = f"['_enter_child']({os.getpid()}, is_server={is_server})"
        args[index] = f"__import__('runpy').run_path({__file__!r}){call}; {args[index]}"
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signals)
    try:
        return spawn(path, args, passfds)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


@cache
def _end_daemons_at_exit() -> None:
    # An atexit handler would run before a pool has shut down, and deadlock it.
    multiprocessing.util.Finalize(None, _end_daemons, exitpriority=0)


def _end_daemons() -> None:
    """Terminate the daemons until they end; multiprocessing would try only once."""
    while daemons := [p for p in multiprocessing.active_children() if p.daemon]:
        for child in daemons:
            child.terminate()
        for child in daemons:
            child.join(POLL_SECONDS)


def _enter_child(rank: int, *, is_server: bool) -> None:
    """Run first in a child of the PID `rank`; a fork server ends with its clients."""
    os.register_at_fork(after_in_child=partial(_start_waiting, rank))
    if not is_server:
        _start_waiting(rank)


def _start_waiting(rank: int) -> None:
    threading.Thread(target=_wait, args=[rank, os.getppid()], daemon=True).start()


def _wait(rank: int, parent: int) -> None:
    """End this process when the PID `rank` or `parent` terminates it.

    Another sender's SIGTERM takes effect once the rank has ended. A daemon needs none,
    since a killed rank cannot send one.
    """
    is_due = False
    while not is_due or _is_running(rank):
        received = signal.sigtimedwait([signal.SIGTERM], POLL_SECONDS)
        if received is not None and received.si_pid in (rank, parent):
            break
        is_due |= received is not None or multiprocessing.current_process().daemon
    os._exit(0)


def _is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except OSError:
        return False
    return True

"""Interruptible waits: a callback that the main thread runs while it waits for others.

A user's training loop installs one, so that a rank that waits for a failed rank gets an
exception, and its own handlers run. Studies install none, and wait inside MPI.
"""

import threading
from collections.abc import Callable

POLL_SECONDS = 0.2
"""Interval between the polls of a thread that waits for another thread."""

_callbacks: list[Callable[[], None]] = []


def install(callback: Callable[[], None]) -> None:
    """Call `callback` repeatedly in every long wait; it may raise to end the wait."""
    _callbacks[:] = [callback]


def are_installed() -> bool:
    """Return whether waits of the main thread can be interrupted in this process."""
    return bool(_callbacks)


def are_enabled() -> bool:
    """Return whether the calling thread's waits can be interrupted."""
    return bool(_callbacks) and threading.current_thread() is threading.main_thread()


def poll() -> None:
    """Run the callback, if the calling thread has one."""
    if are_enabled():
        _callbacks[0]()

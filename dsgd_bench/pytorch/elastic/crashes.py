"""Interception of segmentation faults, which the `signal` module cannot handle.

Its handlers run after the faulting instruction has been retried, which never succeeds.
"""

import ctypes
import signal
import sys
from collections.abc import Callable
from types import FrameType

SIGACTION_BYTES = 256
"""Room for a ``struct sigaction``, which is only saved and restored."""

_Handler = ctypes.CFUNCTYPE(None, ctypes.c_int)


class CrashHook:
    """Calls back in a thread that has crashed, with its innermost Python frame.

    Once the callback returns, the previous handler gets the signal, so the process ends
    as it would have without the hook. The callback needs the GIL.
    """

    def __init__(self, callback: Callable[[FrameType], None]) -> None:
        self._callback, self._libc = callback, ctypes.CDLL(None)
        self._handler = _Handler(self._handle)
        self._previous = ctypes.create_string_buffer(SIGACTION_BYTES)
        self._libc.sigaction(signal.SIGSEGV, None, self._previous)
        self._libc.signal(signal.SIGSEGV, self._handler)

    def _handle(self, number: int) -> None:
        try:
            if frame := sys._getframe().f_back:
                self._callback(frame)
        finally:
            self.remove()
            signal.raise_signal(number)

    def remove(self) -> None:
        """Restore the previous handler."""
        self._libc.sigaction(signal.SIGSEGV, self._previous, None)

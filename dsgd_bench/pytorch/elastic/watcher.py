"""The thread that saves a rank's state if the main thread cannot.

The main thread saves at its next call or wait. But it may be blocked inside MPI, which
waits for a dead rank forever, or be busy with an evaluation.
"""

import _thread
import os
import select
import signal
import sys
import threading
import time
from collections.abc import Callable
from types import FrameType

from dsgd_bench.pytorch.job import world
from dsgd_bench.pytorch.torchrun import startup

POLL_SECONDS = 0.25

OVERDUE_SECONDS = 15.0
"""Time after SIGTERM in which the block should end; torchrun sends SIGKILL after 30."""

HOLD_SIGNAL = signal.SIGURG
"""Its handler holds the main thread. The signal is simulated, and never sent."""

COMMUNICATING = ("dsgd_bench.fabric.mpi.", "dsgd_bench.fabric.gpu.")
UPDATING = ("dsgd_bench.", "torch.optim.lr_scheduler")


class Watcher:
    """Calls back while no update of the model is half applied.

    Parameters
    ----------
    leave : callable
        Saves the state and ends the process, given the reason for which the job failed.
    save : callable
        Only saves the state, since the block is still open long after a signal.
    is_signalled : callable
        Whether this rank has received a signal to stop.
    """

    def __init__(
        self,
        leave: Callable[[str], None],
        save: Callable[[], None],
        is_signalled: Callable[[], bool],
    ) -> None:
        self._leave, self._save, self._is_signalled = leave, save, is_signalled
        self._lock, self._is_closed = threading.RLock(), False
        self._reason, self._place = "", (0, 0)
        self._handler = signal.signal(HOLD_SIGNAL, self._hold)
        world.wait_checks().append(self._check)
        threading.Thread(target=self._watch, daemon=True).start()

    def _hold(self, *_: object) -> None:
        with self._lock:
            pass

    def note_failure(self, reason: str) -> None:
        """Leave at the next opportunity, as after a notice."""
        self._reason = reason

    def _check(self) -> None:
        if self._reason:
            with self._lock:
                self._leave(self._reason)

    def _watch(self) -> None:
        poller, calm_at = select.poll(), time.monotonic()
        if (notices := startup.failure_notices()) is not None:
            poller.register(notices, select.POLLIN)
        while not self._is_closed:
            if self._reason:
                time.sleep(POLL_SECONDS)
                self._call_if_safe(lambda: self._leave(self._reason))
            for descriptor, _ in poller.poll(
                0 if self._reason else 1000 * POLL_SECONDS
            ):
                poller.unregister(descriptor)
                self._reason = os.read(descriptor, 2**12).decode(errors="replace")
            is_overdue = time.monotonic() > calm_at + OVERDUE_SECONDS
            if not self._is_signalled() or (
                is_overdue and self._call_if_safe(self._save)
            ):
                calm_at = time.monotonic()

    def _call_if_safe(self, function: Callable[[], None]) -> bool:
        """Call a function while the main thread is held; return whether it was safe."""
        with self._lock:
            if self._is_closed:
                return False
            _thread.interrupt_main(HOLD_SIGNAL)
            frame = sys._current_frames().get(threading.main_thread().ident or 0)
            while frame is not None and frame.f_code is self._hold.__code__:
                frame = frame.f_back
            if frame is None or not (self._is_blocked(frame) or _is_in_script(frame)):
                return False
            function()
            return True

    def _is_blocked(self, frame: FrameType) -> bool:
        """Return whether a frame is in the same call of a library as last time."""
        before, self._place = self._place, (id(frame), frame.f_lasti)
        return before == self._place and _module(frame).startswith(COMMUNICATING)

    def close(self) -> None:
        """Stop watching."""
        with self._lock:
            self._is_closed = True
        world.wait_checks().remove(self._check)
        signal.signal(HOLD_SIGNAL, self._handler or signal.SIG_DFL)


def _is_in_script(frame: FrameType | None) -> bool:
    while frame is not None and not _module(frame).startswith(UPDATING):
        frame = frame.f_back
    return frame is None


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))

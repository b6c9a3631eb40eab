"""Watchdogs that detect a hung process and abort the job.

Each rank monitors itself, from before MPI initialization until its process exits. Ranks
that wait for a hung rank also stop making progress, so all of them soon dump their
stacks and abort the job. A suspended process or a hung launcher cannot do that, so the
process that launched the ranks also monitors a heartbeat.
"""

import faulthandler
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Self

from dsgd_bench.errors import HangError
from dsgd_bench.io import printing

GRACE = 2.0
"""Seconds for the other ranks to write their stacks too."""

LAST_RESORT = 5.0
"""Extra seconds after which a process exits if even its watchdog thread cannot run."""

STARTING = 10.0
"""Minimum timeout for MPI initialization and finalization, which are slow on
oversubscribed machines however short a step is."""

MARGIN = 10.0
"""Extra seconds in the `Listener` timeout, so that a rank's watchdog fires first."""

SHORTEST = 5.0
"""Minimum rank timeout that `Listener` assumes before it adds `MARGIN`."""

ENDING = 7.0
"""Heartbeat timeout in seconds once the ranks have recorded the trial's outcome."""

PERIOD = 1.0
"""Maximum polling interval in seconds."""


class Silence:
    """Timer for how long a polled value has stayed unchanged.

    Each poll adds at most two periods. If the polling process was itself suspended,
    alone or with the whole job, that time must not count as a hang.
    """

    def __init__(self) -> None:
        self._sign: object = None
        self._looked = time.monotonic()
        self._seconds = 0.0

    def __call__(self, sign: object) -> float:
        """Record the current value; return the seconds since it last changed."""
        now = time.monotonic()
        self._seconds += min(now - self._looked, 2 * PERIOD)
        self._looked = now
        if sign != self._sign:
            self._sign, self._seconds = sign, 0.0
        return self._seconds


class Watchdog:
    """Context manager that aborts the job if this rank stops making progress.

    Parameters
    ----------
    seconds : float
        Timeout.
    sign_of_life : callable
        Returns a value that changes as long as the rank makes progress.
    end : callable
        Aborts the job; called from the watchdog's thread.
    name : str
        Name of the rank in the error message.
    beat : Path, optional
        Heartbeat file for the launching process, touched as long as the watchdog's
        thread can run.

    Attributes
    ----------
    last_resort : bool
        Whether the process exits if no Python thread runs for `LAST_RESORT` seconds
        beyond the timeout. That timer keeps counting while the process is suspended,
        so it can be disabled while another process monitors the heartbeat.
    """

    def __init__(
        self,
        seconds: float,
        sign_of_life: Callable[[], object],
        end: Callable[[str], None],
        name: str,
        *,
        beat: Path | None = None,
    ) -> None:
        self.beat, self.last_resort = beat, True
        self._seconds, self._name = seconds, name
        self._sign_of_life, self._end = sign_of_life, end
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._watch, daemon=True)

    def follow(
        self,
        seconds: float,
        sign_of_life: Callable[[], object],
        end: Callable[[str], None],
        name: str,
    ) -> None:
        """Replace the timeout and callbacks; see the class for the parameters."""
        self._seconds, self._name = seconds, name
        self._sign_of_life, self._end = sign_of_life, end
        self._still_here()

    def __enter__(self) -> Self:
        self._still_here()
        self._thread.start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._over.set()
        self._thread.join()
        faulthandler.cancel_dump_traceback_later()

    def _still_here(self) -> None:
        if self.last_resort:  # a C timer, which fires even if no Python thread can run
            faulthandler.dump_traceback_later(self._seconds + LAST_RESORT, exit=True)
        else:
            faulthandler.cancel_dump_traceback_later()
        if self.beat is not None:
            with suppress(OSError):  # the folder may not be mounted on this host
                os.utime(self.beat)

    def _watch(self) -> None:
        silence = Silence()
        while not self._over.wait(min(PERIOD, self._seconds / 4)):
            self._still_here()
            sign = self._name, self._sign_of_life()
            if silence(sign) >= self._seconds:
                self._bite()
                return

    def _bite(self) -> None:
        faulthandler.dump_traceback_later(GRACE + LAST_RESORT, exit=True)
        what = f"{self._name} has made no progress for {self._seconds:g} s"
        printing.complain(f"watchdog: {what}; stack traces of its threads:")
        faulthandler.dump_traceback(file=sys.stderr, all_threads=True)
        time.sleep(GRACE)
        self._end(f"{what}: the stack traces of all ranks are in the output")


def end_within(seconds: float) -> None:
    """Have the kernel kill this process if it still exists after `seconds`.

    This covers interpreter shutdown, when no Python thread runs any more.
    """
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.setitimer(signal.ITIMER_REAL, seconds)


class Listener:
    """Heartbeat monitor for launched ranks, to be called periodically.

    Parameters
    ----------
    watchdog : float
        Timeout of the ranks' watchdogs, in seconds.
    files : sequence of Path
        Files that change while the ranks are alive: the heartbeat file and the log.
    over : callable, optional
        Returns whether the ranks have recorded their outcome, after which the timeout
        is `ENDING`.
    unheard : float
        Minimum timeout in seconds until the first file has changed once, since ranks on
        another host may have no access to it.
    """

    def __init__(
        self,
        watchdog: float,
        *files: Path,
        over: Callable[[], bool] = lambda: False,
        unheard: float = 0.0,
    ) -> None:
        self._limit = max(watchdog, SHORTEST) + MARGIN
        self._files, self._over = files, over
        self._unheard, self._first = unheard, _state(files[0])
        self._silence = Silence()

    def __call__(self) -> None:
        """Poll the files once.

        Raises
        ------
        HangError
            If no file has changed within the timeout.
        """
        limit = ENDING if self._over() else self._limit
        states = [_state(path) for path in self._files]
        if states[0] == self._first:
            limit = max(limit, self._unheard)
        if self._silence(states) >= limit:
            raise HangError(
                f"the launcher and its ranks sent no heartbeat for {limit:g} s and "
                "were terminated"
            )


def _state(path: Path) -> tuple[int, int] | None:
    """Return a file's modification time and size, or None if it cannot be opened.

    The file is opened because NFS caches the result of `stat` for up to a minute.
    """
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        return None
    try:
        found = os.fstat(descriptor)
    finally:
        os.close(descriptor)
    return found.st_mtime_ns, found.st_size

"""CuPy's streams and events."""

import threading
import weakref
from concurrent.futures import Future, wait

from tests.support.emulated_cuda import driver

last_collective: dict[int, Future[None]] = {}
"""By stream, the only work that does not run at once, since it needs other ranks."""


class Event:
    def __init__(self, disable_timing=False):
        self.ptr, self._awaited = None, []

    def record(self, stream=None):
        handle = (stream or get_current_stream()).ptr
        self.ptr, self._awaited = driver.record_event(handle), _unfinished(handle)
        weakref.finalize(self, driver.destroy_event, self.ptr)

    @property
    def done(self):
        if not all(collective.done() for collective in self._awaited):
            return False
        if self.ptr:
            driver.observe_event(self.ptr)
        return True

    def synchronize(self):
        wait(self._awaited)
        if self.ptr:
            driver.synchronize_event(self.ptr)


class Stream:
    """A non-blocking stream, or else the calling thread's default stream."""

    def __init__(self, non_blocking=False):
        self.ptr = driver.create_stream() if non_blocking else driver.PER_THREAD_STREAM

    def use(self):
        _current.stream = self

    def record(self, event):
        event.record(self)
        return event

    def synchronize(self):
        wait(_unfinished(self.ptr))
        driver.synchronize_stream(self.ptr)

    def begin_capture(self):
        raise NotImplementedError("CUDA graphs are not emulated")


class _Current(threading.local):
    stream = Stream()


_current = _Current()


def get_current_stream() -> Stream:
    return _current.stream


def _unfinished(handle: int) -> list[Future[None]]:
    return [last_collective[handle]] if handle in last_collective else []

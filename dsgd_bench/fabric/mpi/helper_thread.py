"""The helper thread of the MPI fabric."""

import threading
from collections.abc import Callable

import numpy as np

from dsgd_bench.fabric.mpi import interrupts, osc_ucx


class HelperThread:
    """`base.BackgroundThread` as a persistent thread, started with the first task."""

    def __init__(self) -> None:
        self._work: Callable[[], None] | None = None
        self._error: BaseException | None = None
        self._task_ready = threading.Semaphore(0)
        self._task_done = threading.Semaphore(0)
        self._thread: threading.Thread | None = None

    def start(self, work: Callable[[], None]) -> None:
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, daemon=True)
            self._thread.start()
        self._work = work
        self._task_ready.release()

    @np.errstate(all="ignore")  # divergence shows in the loss
    def _run(self) -> None:
        while True:
            self._task_ready.acquire()
            if self._work is None:
                return
            try:
                self._work()
            except BaseException as error:  # noqa: BLE001 - raised again by `join`
                self._error = error
            self._task_done.release()

    def join(self) -> None:
        timeout = interrupts.POLL_SECONDS if interrupts.are_enabled() else None
        while not self._task_done.acquire(timeout=timeout):
            interrupts.poll()
        self.check()

    def check(self) -> None:
        if self._error is not None:
            raise self._error

    def close(self) -> None:
        if self._thread is not None:
            self._work = None
            self._task_ready.release()
            self._thread.join()
            osc_ucx.wait_for_exit(self._thread)
            self._thread = None

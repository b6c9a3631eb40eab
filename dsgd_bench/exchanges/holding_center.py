"""Gated parameter server that delays replies, for SSP and SSGD with backup workers.

`Center` replies immediately, and `SynchronousCenter` once all workers have sent. This
server replies to each worker as soon as the predicate `ready` holds for it. Messages
are processed in arrival order.
"""

from collections import deque
from collections.abc import Callable, Iterator

import numpy as np

from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.parameter_server import VERSION, Answer, Center
from dsgd_bench.exchanges.resumable import State
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.columns import Spans


class HoldingCenter(Center):
    """A parameter server that delays replies; see `Center` for the other parameters.

    `answer` must return the server's shard. A worker receives the shard as it is at the
    time the worker is released.

    Parameters
    ----------
    ready : callable, optional
        ``ready(worker)`` returns whether a waiting worker may be released. It is
        evaluated again after every message and whenever a worker leaves, and it must
        not make workers wait for one that has left. By default, a worker is released
        once the model is newer than its own copy, or once any worker has left.

    Attributes
    ----------
    present : array of bool, shape (workers,)
        On a server, a mask of the workers that have not left.
    """

    def __init__(
        self,
        fabric: Fabric,
        x: Array,
        answer: Answer,
        servers: int,
        state: State | None = None,
        *,
        ready: Callable[[int], bool] | None = None,
    ) -> None:
        super().__init__(fabric, x, answer, servers, state)
        self._ready = ready or self._is_behind
        self.present = np.ones(self.workers, np.bool_)
        self._held: dict[int, int] = {}  # worker -> staleness of its message
        # replies are sent one at a time from a copy, while further messages arrive
        self._sending, self._copied = np.empty_like(self.part), -1  # copy, its version
        self._mutex, self._answers_now = fabric.mutex(), False
        self._due = deque[tuple[int, int, int]]()

    def serve(self) -> Iterator[Array]:
        """Serve until the last worker has left; yield the model after each message."""
        yield self._x
        while (sender := self._next()) is not None:
            self._receive(sender, self._message)
            self._worked(self._message, sender)
            self._held[sender] = self.delay
            self._let_go(sender)
            self._moved()
            yield self._x
        self._overlapped.join()

    def _is_behind(self, worker: int) -> bool:
        newer = self._versions.item(0) > int(self._incoming[worker, VERSION])
        return newer or not self.present.all()

    def _left(self, worker: int) -> None:
        self.present[worker] = False
        self._let_go(worker)

    def _let_go(self, last: int) -> None:
        """Reply to all ready workers, after `last` has sent a message or left.

        The replies use a copy of the model, which may change before all are sent.
        """
        ready = [worker for worker in self._held if self._ready(worker)]
        if not ready:
            return
        version = self._versions.item(0)
        if self._copied != version:
            self._overlapped.join()  # the helper thread may still be sending the copy
            np.copyto(self._sending, self.part)
            self._copied = version
        with self._mutex:
            for worker in ready:
                self._due.append((worker, last, self._held.pop(worker)))
            begins, self._answers_now = not self._answers_now, True
        if begins:
            self._overlapped.begin(self._answer_in_turn)

    def _answer_in_turn(self, account: Spans) -> None:
        """Send the queued replies one at a time, on the helper thread.

        Concurrent replies would all arrive together, and the inbound direction of this
        rank's link would be idle until then.
        """
        started = self._fabric.now()
        while True:
            with self._mutex:
                if not self._due:
                    self._answers_now = False
                    break
                worker, last, delay = self._due.popleft()
            self._reply(worker, self._sending, last, delay, self._copied)
            self._answers.wait()
        account.transfer += self._fabric.now() - started

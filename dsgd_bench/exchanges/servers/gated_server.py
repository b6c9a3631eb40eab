"""Gated parameter server that delays replies, for SSP and SSGD with backup workers.

`ParameterServer` replies immediately, and `SynchronousParameterServer` once all workers
have sent. This server replies to each worker as soon as the predicate `ready` holds for
it. Messages are processed in arrival order.
"""

from collections import deque
from collections.abc import Callable, Iterator

import numpy as np

from dsgd_bench.arrays import Array
from dsgd_bench.arrays.vectors import prefaulted_like
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.servers.parameter_server import (
    VERSION,
    MessageHandler,
    ParameterServer,
)
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.columns import CategoryTimers


class GatedParameterServer(ParameterServer):
    """A `ParameterServer` that delays replies, with one additional parameter.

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
        answer: MessageHandler,
        servers: int,
        state: CheckpointState | None = None,
        *,
        ready: Callable[[int], bool] | None = None,
    ) -> None:
        super().__init__(fabric, x, answer, servers, state)
        self._ready = ready or self._is_behind
        self.present = np.ones(self.workers, np.bool_)
        self._held: dict[int, int] = {}  # worker -> staleness of its message
        # replies are sent one at a time from a copy, while further messages arrive
        self._reply_buffer, self._copied_version = prefaulted_like(self.part), -1
        self._mutex, self._replying = fabric.mutex(), False
        self._reply_queue = deque[tuple[int, int, int]]()

    def serve(self) -> Iterator[Array]:
        """Serve until the last worker has left; yield the model after each message."""
        yield self._x
        while (sender := self._next_sender()) is not None:
            self._receive(sender, self._message)
            self._handle_message(self._message, sender)
            self._held[sender] = self.delay
            self._release_ready(sender)
            self._record_transfer()
            yield self._x
        self._overlapped.join()

    def _is_behind(self, worker: int) -> bool:
        newer = self._versions.item(0) > int(self._incoming[worker, VERSION])
        return newer or not self.present.all()

    def _on_worker_left(self, worker: int) -> None:
        self.present[worker] = False
        self._release_ready(worker)

    def _release_ready(self, last: int) -> None:
        """Reply to all ready workers, after `last` has sent a message or left.

        The replies use a copy of the model, which may change before all are sent.
        """
        ready = [worker for worker in self._held if self._ready(worker)]
        if not ready:
            return
        version = self._versions.item(0)
        if self._copied_version != version:
            self._overlapped.join()  # the helper thread may still be sending the copy
            np.copyto(self._reply_buffer, self.part)
            self._copied_version = version
        with self._mutex:
            for worker in ready:
                self._reply_queue.append((worker, last, self._held.pop(worker)))
            starts_helper, self._replying = not self._replying, True
        if starts_helper:
            self._overlapped.begin(self._send_queued_replies)

    def _send_queued_replies(self, timers: CategoryTimers) -> None:
        """Send the queued replies one at a time, on the helper thread.

        Concurrent replies would all arrive together, and the inbound direction of this
        rank's link would be idle until then.
        """
        started = self._fabric.now()
        while True:
            with self._mutex:
                if not self._reply_queue:
                    self._replying = False
                    break
                worker, last, delay = self._reply_queue.popleft()
            self._reply(worker, self._reply_buffer, last, delay, self._copied_version)
            self._replies.wait()
        timers.transfer += self._fabric.now() - started

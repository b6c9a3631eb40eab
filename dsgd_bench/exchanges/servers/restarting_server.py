"""Parameter server that restarts its workers whenever it has a new model.

A gradient is answered with an acknowledgment that carries the server's model version.
After an update the server notifies the other workers, which abandon the gradient in
progress and fetch the model. A worker therefore receives a model at most once per
update, and never one that it already has.

The notification and the request each add one network latency. On MPI,
``slowdown.links`` delays the request and the model, but not the notification.
"""

from collections.abc import Callable, Iterator

import numpy as np

from dsgd_bench.arrays import Array
from dsgd_bench.arrays.vectors import prefaulted_like
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.servers.parameter_server import (
    SENT_AT,
    STALENESS,
    VERSION,
    MessageHandler,
    ParameterServer,
)
from dsgd_bench.fabric.base import Fabric

InterruptibleGradient = Callable[[Array, Array, Callable[[float], bool]], bool]
"""The signature of `Worker.interruptible_gradient`."""

REQUEST = STALENESS
"""Index of the request type in a worker's header; only servers send a staleness."""

GRADIENT, FETCH = 0.0, 1.0


class RestartingParameterServer(ParameterServer):
    """A `ParameterServer` whose workers call `step` instead of `exchange`.

    The return value of `answer` is ignored: workers fetch the server's part itself.
    """

    def __init__(
        self,
        fabric: Fabric,
        x: Array,
        answer: MessageHandler,
        servers: int,
        state: CheckpointState | None = None,
    ) -> None:
        super().__init__(fabric, x, answer, servers, state)
        self._notifications = fabric.notifications()
        self._acknowledgments = fabric.messages()
        self._acknowledgment = np.zeros_like(self._header)
        # on a worker: newest version by server
        self._announced = self._known_versions.copy()
        self._to_notify = set(range(self.workers))  # on a server

    # --- workers

    def step(self, gradient: InterruptibleGradient, x: Array, g: Array) -> None:
        """Compute a gradient into `g` and send it; keep `x` at the newest model.

        The gradient is restarted at each new model until one is completed.
        """
        while not gradient(x, g, self._is_outdated):
            self._fetch(x)
        if not self._shards:
            self.exchange(g, into=x)
            return
        self._send_gradient(g)
        self._fetch(x)

    def _is_outdated(self, timeout: float) -> bool:
        """Wait up to `timeout` seconds for a newer model; return whether one exists."""
        now = self._fabric.now
        deadline = now() + timeout
        while notification := self._notifications.receive(max(0.0, deadline - now())):
            server, version = notification
            if version > self._known_versions[server]:
                self._announced[server] = version
                return True
        return False

    def _request(self, server: int, request: float) -> None:
        header = self._outgoing[server]
        header[SENT_AT] = self._fabric.now() - self._fabric.offsets[self._rank]
        header[VERSION], header[REQUEST] = self._known_versions[server], request
        self._headers.send_words(header, server)

    def _send_gradient(self, g: Array) -> None:
        started = self._fabric.now()
        for server, part in self._shards.items():
            self._acknowledgments.receive(self._incoming[server], server)
            self._request(server, GRADIENT)
            self._messages.send(g[part], server)
        self._headers.wait()
        self._messages.wait()
        self._acknowledgments.wait()
        replies = self._incoming[self.workers :]
        self._announced[self.workers :] = replies[:, VERSION]
        self._ledger.staleness = replies[:, STALENESS].max().item()
        self._ledger.traffic.sent(g.nbytes, len(replies))
        self._record_reply_wait(started)

    def _fetch(self, x: Array) -> None:
        """Receive the parts of the model that have a newer version."""
        servers = [
            s for s in self._shards if self._announced[s] > self._known_versions[s]
        ]
        if not servers:
            return
        started = self._fabric.now()
        for server in servers:
            self._replies.receive(self._incoming[server], server)
            self._replies.receive(x[self._shards[server]], server)
            self._request(server, FETCH)
        self._headers.wait()
        self._replies.wait()
        for server in servers:
            self._known_versions[server] = self._incoming[server, VERSION]
            self._ledger.traffic.received(x[self._shards[server]].nbytes)
        self._record_reply_wait(started)

    def _record_reply_wait(self, started: float) -> None:
        """Record the time until the last reply as waiting, and the rest as transfer."""
        last_reply = self._incoming[self.workers :, SENT_AT].max().item()
        self._served_at = last_reply + self._fabric.offsets[self._rank]
        self._record_wait(started)

    # --- servers

    def serve(self) -> Iterator[Array]:
        """Serve until the last worker has left; yield the model after each gradient."""
        reply_buffer = prefaulted_like(self.part)
        if version := self._versions.item(0):  # a worker may have paused before it
            for worker in range(self.workers):
                self._notifications.send(version, worker)
        yield self._x
        while (sender := self._next_sender()) is not None:
            if self._incoming[sender, REQUEST] == FETCH:
                self._send_model(sender, reply_buffer)
                continue
            self._receive(sender, self._message)
            self._handle_message(self._message, sender)
            self._acknowledge(sender)
            if self._applied:
                for worker in sorted(self._to_notify - {sender}):
                    self._notifications.send(self._versions.item(0), worker)
                self._to_notify.clear()
            self._record_transfer()
            yield self._x

    def _acknowledge(self, worker: int) -> None:
        self._acknowledgments.wait()
        header = self._acknowledgment
        header[SENT_AT] = self._fabric.now() - self._fabric.offsets[self._rank]
        header[VERSION], header[STALENESS] = self._versions.item(0), self.delay
        self._acknowledgments.send_words(header, worker)

    def _send_model(self, worker: int, reply_buffer: Array) -> None:
        """Send the model; to another node a copy, so that serving can continue."""
        self._replies.wait()
        if worker in self._fabric.near:
            self._reply(worker, self.part, self._rank, 0)
            self._replies.wait()
        else:
            np.copyto(reply_buffer, self.part)
            self._reply(worker, reply_buffer, self._rank, 0)
        self._to_notify.add(worker)
        self._record_transfer()

    def _on_worker_left(self, worker: int) -> None:
        self._to_notify.discard(worker)

    def close(self) -> None:
        """Notify the servers that this worker leaves and free channels; collective."""
        super().close()
        self._acknowledgments.close()
        self._notifications.close()

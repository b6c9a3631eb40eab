"""Asynchronous and synchronous parameter servers, with the model sharded over ranks.

A worker sends each server the matching shard of a vector and receives a reply of the
same size. The algorithm defines how a server handles a message and what it replies. A
single rank acts as both worker and server, without sending messages.

`Center`
    replies to each worker immediately, in arrival order.
`SynchronousCenter`
    waits for all workers and sums their messages in rank order. It replies to one
    worker at a time, so the first workers can send again while others are answered.
`HoldingCenter`, in `holding_center.py`
    replies to a worker as soon as a predicate allows it to continue.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from functools import partial

import numpy as np

from dsgd_bench.arrays import Array, finish
from dsgd_bench.exchanges.overlapped import Overlapped
from dsgd_bench.exchanges.resumable import State
from dsgd_bench.fabric.base import Fabric, Resource, check_vector
from dsgd_bench.fabric.columns import Spans

Answer = Callable[[Array, Array, int], Array]
"""``answer(center, message, sender)`` updates the server's shard `center` in place and
returns the reply: the shard itself, the message, or another array."""

SENT_AT, VERSION, STALENESS, LAST = range(4)
"""Header fields. SENT_AT is the send time. VERSION is the model version that a worker's
vector is based on, or a server's new version. In a reply, STALENESS is the staleness of
the answered message, and LAST is the last rank that the server waited for."""

LEAVING = -1.0
"""The VERSION value by which a worker announces that it will send no more messages."""


class Center(Resource):
    """An asynchronous, sharded parameter server; construction and close are collective.

    Parameters
    ----------
    fabric : Fabric
        This rank's fabric.
    x : array of shape (dim,)
        Initial model, equal on all ranks. On a server, it is zeroed outside that
        server's shard, so that the sum over the servers is the whole model.
    answer : callable
        The server's message handler; see `Answer`.
    servers : int
        Number of servers, which are the last ranks. A single rank has no servers.
    state : State, optional
        This rank's checkpoint state.

    Attributes
    ----------
    workers : int
        Number of workers.
    part : array
        The model shard that this rank serves. It is empty on a worker, and the whole
        model if there is only one rank.
    delay : int
        During `answer`, the number of updates to the shard since the sender read it.
    """

    def __init__(
        self,
        fabric: Fabric,
        x: Array,
        answer: Answer,
        servers: int,
        state: State | None = None,
    ) -> None:
        check_vector(x)
        state = state or State()
        workers = fabric.size - servers if fabric.size > 1 else 1
        self._fabric, self._ledger, self._rank = fabric, fabric.ledger, fabric.rank
        self._answer = answer
        self.workers = workers
        self._parts = _parts(x.size, range(workers, fabric.size))
        if fabric.rank in self._parts:
            part = self._parts[fabric.rank]
            x[: part.start] = 0.0
            x[part.stop :] = 0.0
            self.part = x[part]
        else:  # without servers, a worker keeps the model itself
            self.part = x[:0] if self._parts else state.keep("center", x.copy())
        self._x = x
        self._message = np.empty_like(self.part)
        self._versions = state.keep("versions", np.zeros(1, np.int64))
        # on a worker: the last model version received from each server
        self._known = state.keep("known", np.zeros(fabric.size))
        self._basis, self._next_basis = self._known.copy(), self._known.copy()
        self._outgoing = np.zeros((fabric.size, 4))
        self._incoming = np.zeros((fabric.size, 4))
        self._header = np.zeros(4)
        # Separate channels: a server takes headers from any worker but vectors from a
        # chosen one, and may reply on one thread while it receives on another.
        self._headers, self._messages = fabric.messages(), fabric.messages()
        self._answers = fabric.messages()
        self._overlapped = Overlapped(fabric)
        self._here = workers
        self._served_at, self._last = -np.inf, fabric.rank
        self.delay, self._applied, self._dropped = 0, 1, 0

    # --- workers

    def exchange(self, out: Array, into: Array) -> None:
        """Send `out` and receive the answer in `into`; waits for the servers.

        Time until the last server sends its reply counts as waiting, the rest as
        transfer.
        """
        started = self._fabric.now()
        np.copyto(self._basis, self._known)
        self._transfer(out, into)
        np.copyto(self._basis, self._known)
        self._book(started)

    def exchanging(self, out: Array, into: Array) -> AbstractContextManager[None]:
        """Run the exchange during a ``with`` block, which may only read `out`.

        A gradient computed in the block is attributed to the model version on entry.
        """
        np.copyto(self._next_basis, self._known)
        if not self._parts:  # a single rank updates on this thread, without overlap
            self._transfer(out, into)
            np.copyto(self._basis, self._next_basis)
            return nullcontext()

        def work(account: Spans) -> None:
            started = self._fabric.now()
            self._transfer(out, into)
            account.transfer += self._fabric.now() - started

        return self._overlapped.during(work, self._book_overlapped)

    def _book_overlapped(self, started: float) -> None:
        np.copyto(self._basis, self._next_basis)
        self._book(started)

    def _transfer(self, out: Array, into: Array) -> None:
        if not self._parts:
            with self._ledger.updating:  # the only rank is worker and server at once
                np.copyto(self._message, out)
                np.copyto(into, self._answer(self.part, self._message, self._rank))
            self._versions += 1
            self._known[0] = self._versions[0]
            self._ledger.staleness = self._known.item(0) - 1 - self._basis.item(0)
            return
        headers, messages, back = self._headers, self._messages, self._answers
        own = self._fabric.offsets[self._rank]
        for server, part in self._parts.items():
            back.receive(self._incoming[server], server)
            back.receive(into[part], server)
        for server, part in self._parts.items():
            header = self._outgoing[server]
            header[SENT_AT] = self._fabric.now() - own
            header[VERSION] = self._basis[server]
            headers.send_words(header, server)
            messages.send(out[part], server)
        headers.wait()
        messages.wait()
        back.wait()
        answers = self._incoming[self.workers :]
        self._known[self.workers :] = answers[:, VERSION]
        slowest = answers[:, SENT_AT].argmax()
        self._served_at = answers[slowest, SENT_AT].item() + own
        self._last = int(answers[slowest, LAST])
        self._ledger.staleness = answers[:, STALENESS].max().item()
        self._ledger.traffic.sent(out.nbytes, len(answers))
        self._ledger.traffic.received(into.nbytes, len(answers))

    def _book(self, started: float) -> None:
        self._ledger.free_since = now = self._fabric.now()
        if not self._parts:
            return  # a single rank does not wait
        blocked = now - started
        waiting = min(max(self._served_at - started, 0.0), blocked)
        self._ledger.training.waiting += waiting
        self._ledger.training.transfer += blocked - waiting
        if waiting > 0.0 and self._last != self._rank:
            self._ledger.waited(self._last, waiting)

    # --- servers

    def serve(self) -> Iterator[Array]:
        """Serve until the last worker has left; yield the model after each message.

        A reply to another node overlaps with the next receive, to keep both directions
        of the link busy. It is sent from a copy, since the model may change meanwhile.
        """
        sending = np.empty_like(self.part)
        yield self._x
        while (sender := self._next()) is not None:
            self._receive(sender, self._message)
            self._answers.wait()
            self._moved()
            answer = self._worked(self._message, sender)
            if sender in self._fabric.near:
                self._reply(sender, answer, self._rank, self.delay)
                self._answers.wait()
            else:
                np.copyto(sending, answer)
                self._reply(sender, sending, self._rank, self.delay)
            self._moved()
            yield self._x

    def _next(self) -> int | None:
        """Wait for a message; return its sender, or None if all workers have left.

        Time until the message was sent counts as waiting, the rest as transfer.
        """
        fabric = self._fabric
        self._mark = started = fabric.now()
        while self._here:
            sender, _ = self._headers.take(self._header)
            if self._header[VERSION] == LEAVING:
                self._here -= 1
                self._left(sender)
                continue
            np.copyto(self._incoming[sender], self._header)
            sent_at = self._header[SENT_AT].item() + fabric.offsets[self._rank]
            self._mark = min(max(sent_at, started), fabric.now())
            self._ledger.training.waiting += self._mark - started
            return sender
        return None

    def _left(self, worker: int) -> None:
        """Handle a worker's departure; a hook for subclasses that track workers."""

    def _receive(self, sender: int, out: Array) -> None:
        self._messages.receive(out, sender)
        self._messages.wait()
        self._ledger.traffic.received(out.nbytes)
        self._moved()

    def _worked(self, message: Array, sender: int) -> Array:
        """Call the algorithm's `answer` handler, and return its reply."""
        self._applied, self._dropped = 1, 0
        self.delay = self._versions.item(0) - int(self._incoming[sender, VERSION])
        with self._ledger.updating:
            answer = self._answer(self.part, message, sender)
            finish(self.part)
        self._mark = self._fabric.now()
        self._versions += self._applied
        self._ledger.dropped = self._dropped
        return answer

    def keep(self) -> None:
        """Declare from within `answer` that the model and its version are unchanged."""
        self._applied = 0

    def drop(self) -> None:
        """Declare from within `answer` that the message is discarded."""
        self._applied, self._dropped = 0, 1

    def _reply(
        self, worker: int, answer: Array, last: int, delay: int, version: int = -1
    ) -> None:
        """Start sending a reply, with the staleness of the worker's message.

        `version` is the version of the model in the reply; by default the current one.
        """
        header = self._outgoing[worker]
        header[SENT_AT] = self._fabric.now() - self._fabric.offsets[self._rank]
        header[VERSION] = self._versions.item(0) if version < 0 else version
        header[STALENESS] = delay
        header[LAST] = last
        self._answers.send_words(header, worker)
        self._answers.send(answer, worker)
        self._ledger.traffic.sent(answer.nbytes)

    def _moved(self) -> None:
        """Record the time since the last mark as transfer."""
        now = self._fabric.now()
        self._ledger.training.transfer += now - self._mark
        self._mark = now

    def close(self) -> None:
        """Notify the servers that this worker leaves and free channels; collective."""
        if self._rank < self.workers:
            self._header[VERSION] = LEAVING
            for server in self._parts:
                self._headers.send_words(self._header, server)
        self._overlapped.close()
        self._headers.close()
        self._messages.close()
        self._answers.close()


class SynchronousCenter(Center):
    """A parameter server that waits for all workers; see `Center` for the parameters.

    `answer` receives the mean of the workers' messages, and the rank that sent last. It
    must not return the mean, whose buffer is reused while the replies are in flight.

    Replies are sent one at a time. Concurrent replies would all arrive together, and
    the inbound direction of the servers' links would be idle until then. Sequential
    replies finish no later, and the first worker can send its next gradient meanwhile.
    A reply never waits for its worker, because workers post the receive before sending.
    """

    def __init__(
        self,
        fabric: Fabric,
        x: Array,
        answer: Answer,
        servers: int,
        state: State | None = None,
    ) -> None:
        super().__init__(fabric, x, answer, servers, state)
        self._one = np.empty_like(self._message)
        # each server starts at a different worker, to avoid contention on worker links
        first = max(self._rank - self.workers, 0) * self.workers // max(servers, 1)
        self._turns = [(first + turn) % self.workers for turn in range(self.workers)]

    def serve(self) -> Iterator[Array]:
        """Serve until the workers have left; yield the model once per message."""
        yield self._x
        while True:
            last = self._add_up()
            self._overlapped.join()  # the model must not change while it is being sent
            if last is None:
                return
            answer = self._worked(self._message, last)
            self._overlapped.begin(partial(self._answer_all, answer, last))
            for _ in range(self.workers):
                yield self._x

    def _answer_all(self, answer: Array, last: int, account: Spans) -> None:
        """Reply to one worker at a time, while the next gradients arrive."""
        started = self._fabric.now()
        for worker in self._turns:
            self._reply(worker, answer, last, self.delay)
            if worker not in self._fabric.near:  # intra-node replies share no link
                self._answers.wait()
        self._answers.wait()
        account.transfer += self._fabric.now() - started

    def _add_up(self) -> int | None:
        """Average all workers' messages; return the worker that sent last.

        Messages are summed in rank order, regardless of arrival order. Return None if
        the workers have left.
        """
        ready: set[int] = set()
        for worker in range(self.workers):
            while worker not in ready:
                sender = self._next()
                if sender is None:
                    return None
                ready.add(sender)
            self._receive(worker, self._one)
            self._add(self._one, worker)
        with self._ledger.copying:
            self._message *= 1 / self.workers
        return int(self._incoming[: self.workers, SENT_AT].argmax())

    def _add(self, one: Array, worker: int) -> None:
        with self._ledger.updating:
            if worker == 0:
                np.copyto(self._message, one)
            else:
                self._message += one
            finish(one)
        self._mark = self._fabric.now()


def _parts(length: int, servers: range) -> dict[int, slice]:
    """Return each server's slice of the model, split as evenly as possible."""
    count = len(servers)
    return {
        server: slice(length * number // count, length * (number + 1) // count)
        for number, server in enumerate(servers)
    }

"""A synchronous parameter server whose push and pull are pipelined in chunks.

A server updates and returns a chunk as soon as all workers have sent it, so both
directions of its link are busy at once. The sums and the models are those of
`SynchronousParameterServer`.
"""

from collections.abc import Callable, Iterator

from dsgd_bench.arrays import Array, finish
from dsgd_bench.arrays.mixing import scaled_sum
from dsgd_bench.arrays.vectors import prefaulted_like
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.collective.bucketed_allreduce import split_evenly
from dsgd_bench.exchanges.servers.parameter_server import (
    SENT_AT,
    VERSION,
    ParameterServer,
)
from dsgd_bench.fabric.base import Fabric

ChunkHandler = Callable[[Array, Array, slice], None]
"""``update(shard, mean, part)`` applies the mean gradient of ``shard[part]`` in place.
The parts of a round come in order."""

WINDOW = 4
"""Chunks that a worker may have sent to a server without having their replies. The
limit keeps the workers abreast, and the queues of the links short."""

RECEIVES_AHEAD = 2
"""Chunks that a server receives at a time, so that its link never waits for it."""


class PipelinedParameterServer(ParameterServer):
    """A synchronous `ParameterServer` that transfers each shard in `chunks` parts.

    `update` replaces the message handler, and there must be at least two ranks.
    """

    def __init__(
        self,
        fabric: Fabric,
        x: Array,
        update: ChunkHandler,
        servers: int,
        state: CheckpointState | None = None,
        *,
        chunks: int,
    ) -> None:
        super().__init__(fabric, x, lambda shard, *_: shard, servers, state)
        self._update = update
        # A channel waits for all its messages, so each chunk in flight has its own.
        self._channels = [self._open_vector_channel() for _ in range(WINDOW)]
        count = max(1, min(chunks, x.size // servers))
        self._chunks = [
            split_evenly(shard.start, shard.stop, count)
            for shard in self._shards.values()
        ]

    # --- workers

    def _push_and_pull(self, out: Array, into: Array) -> None:
        servers = list(self._shards)
        first = self._rank * len(servers) // self.workers  # spreads the load
        order = [*range(first, len(servers)), *range(first)]
        for server in servers:
            self._receive_header(self._incoming[server], server)
            self._send_header(server)
        for index, parts in enumerate(zip(*self._chunks, strict=True)):
            channel = self._channels[index % WINDOW]
            channel.wait()
            for k in order:
                channel.receive(into[parts[k]], servers[k])
                channel.send(out[parts[k]], servers[k])
        for channel in (*self._channels, self._headers, self._replies):
            channel.wait()

    # --- servers

    def serve(self) -> Iterator[Array]:
        """Serve until the workers have left; yield the model once per message."""
        parts = split_evenly(0, self.part.size, len(self._chunks[0]))
        longest = max(part.stop - part.start for part in parts)
        inboxes = [
            [prefaulted_like(self.part, shape=longest) for _ in range(self.workers)]
            for _ in range(RECEIVES_AHEAD)
        ]
        yield self._x
        while all(self._next_sender() is not None for _ in range(self.workers)):
            self._serve_round(parts, inboxes)
            for _ in range(self.workers):
                yield self._x

    def _serve_round(self, parts: list[slice], inboxes: list[list[Array]]) -> None:
        first = (self._rank - self.workers) * self.workers // len(self._shards)
        order = [*range(first, self.workers), *range(first)]
        last = int(self._incoming[: self.workers, SENT_AT].argmax())
        self.delay = self._versions.item(0) - int(self._incoming[last, VERSION])
        self._versions += 1
        self._ledger.dropped = 0
        for worker in order:
            self._send_reply_header(worker, last, self.delay)

        def gradients(index: int) -> list[Array]:
            size = parts[index].stop - parts[index].start
            return [inbox[:size] for inbox in inboxes[index % RECEIVES_AHEAD]]

        def receive(index: int) -> None:
            buffers = gradients(index)
            for worker in order:
                self._channels[index % WINDOW].receive(buffers[worker], worker)

        for index in range(min(RECEIVES_AHEAD, len(parts))):
            receive(index)
        for index, part in enumerate(parts):
            channel = self._channels[index % WINDOW]
            channel.wait()  # its earlier replies have arrived, since workers sent again
            self._apply(gradients(index), part)
            reply = self.part[part]
            for worker in order:
                channel.send(reply, worker)
            if index + RECEIVES_AHEAD < len(parts):
                receive(index + RECEIVES_AHEAD)
        for channel in (*self._channels, self._replies):
            channel.wait()
        self._record_transfer()
        nbytes = self.workers * self.part.size * self._element_bytes
        self._ledger.traffic.swapped(nbytes, self.workers * len(parts))

    def _apply(self, gradients: list[Array], part: slice) -> None:
        """Average a chunk in rank order, and update the shard with it."""
        self._record_transfer()
        mean, share = (
            self._message[: gradients[0].size],
            gradients[0].size / self._x.size,
        )
        with self._ledger.streaming((self.workers + 1) * share):
            scaled_sum(1 / self.workers, gradients, mean)
            self._update(self.part, mean, part)
            finish(mean)
            self._ledger.updating.passes = (self.workers + 1) * share
        self._timed_until = self._fabric.now()

    def _messages_per_transfer(self) -> int:
        return sum(map(len, self._chunks))

    def close(self) -> None:
        super().close()
        for channel in self._channels:
            channel.close()

"""Compressed all-reduce in buckets, overlapped with the backward pass.

Each bucket is a `CompressedAllReduce`, so that every rank owns a chunk of it. The
training thread encodes it. A helper thread sends the chunks to their owners, averages
its own, and sends the mean back on a second channel while the next buckets go out.

A checkpoint has the layout of an all-reduce without buckets, so that either resumes
from the other.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import numpy as np

from dsgd_bench.arrays import Array, finish
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.codecs import CodecName
from dsgd_bench.exchanges.collective.bucketed_allreduce import (
    GradientBuckets,
    split_evenly,
)
from dsgd_bench.exchanges.collective.compressed_allreduce import (
    MEAN_ERROR,
    CompressedAllReduce,
    Feedback,
    keep_feedback,
)
from dsgd_bench.exchanges.communication_thread import CommunicationThread
from dsgd_bench.exchanges.gossip.neighbor_exchange import Transfer
from dsgd_bench.fabric.base import Fabric, Messages, can_close_collectively
from dsgd_bench.fabric.columns import CategoryTimers

WINDOW_BUCKETS = 3
"""Buckets that travel to their owners at once. One would leave the links idle between
buckets, and a whole backlog would overflow a switch's queue."""

_Started = tuple[CompressedAllReduce, Transfer, Messages]

Compression = tuple[CodecName, float, bool]
"""The codec, its density, and whether to use error feedback."""


@contextmanager
def compressed_buckets(
    fabric: Fabric,
    x: Array,
    count: int,
    compression: Compression,
    state: CheckpointState,
) -> Iterator[GradientBuckets]:
    """Provide `count` equal buckets of `x`; entering and leaving are collective."""
    parts = split_evenly(0, x.size, max(1, min(count, x.size // fabric.size)))
    whole = [slice(0, x.size)]
    kept = keep_feedback(fabric, x, state)
    length = _length(_owned_chunks(parts, fabric.size)[fabric.rank])
    errors = kept._replace(mean_error=np.zeros_like(x, shape=length))
    if fabric.agree(MEAN_ERROR in state.saved, any):
        _redistribute(fabric, (kept.mean_error, whole), (errors.mean_error, parts))
    buckets = _CompressedBuckets(fabric, x, parts, compression, errors)
    exc_type = None
    try:
        yield buckets
    except BaseException as error:
        exc_type = type(error)
        raise
    finally:
        if can_close_collectively(fabric, exc_type):
            buckets.close()
            _redistribute(fabric, (errors.mean_error, parts), (kept.mean_error, whole))


def _owned_chunks(parts: Sequence[slice], ranks: int) -> list[tuple[slice, ...]]:
    """Return each rank's chunks of the buckets `parts`."""
    chunks = (split_evenly(part.start, part.stop, ranks) for part in parts)
    return list(zip(*chunks, strict=True))


def _length(chunks: Sequence[slice]) -> int:
    return sum(chunk.stop - chunk.start for chunk in chunks)


def _pieces(packed: Array, chunks: Sequence[slice]) -> Iterator[tuple[slice, Array]]:
    """Yield each chunk with its view of an array that holds them one after another."""
    for chunk in chunks:
        length = chunk.stop - chunk.start
        yield chunk, packed[:length]
        packed = packed[length:]


def _redistribute(
    fabric: Fabric,
    source: tuple[Array, Sequence[slice]],
    target: tuple[Array, Sequence[slice]],
) -> None:
    """Copy the ranks' packed chunks of some buckets to those of other buckets."""
    (values, old), (out, new) = source, target
    owned = _owned_chunks(old, fabric.size)
    blocks = np.zeros_like(values, shape=(fabric.size, max(map(_length, owned))))
    blocks[fabric.rank, : values.size] = values
    finish(blocks)
    fabric.all_gather(blocks.reshape(-1).view(np.uint8))
    vector = np.zeros_like(values, shape=old[-1].stop)
    for block, chunks in zip(blocks, owned, strict=True):
        for chunk, piece in _pieces(block, chunks):
            vector[chunk] = piece
    for chunk, piece in _pieces(out, _owned_chunks(new, fabric.size)[fabric.rank]):
        piece[:] = vector[chunk]
    finish(out)


class _CompressedBuckets(GradientBuckets):
    """`GradientBuckets` of fixed `parts`, each with its own codecs."""

    def __init__(
        self,
        fabric: Fabric,
        x: Array,
        parts: Sequence[slice],
        compression: Compression,
        errors: Feedback,
    ) -> None:
        super().__init__(x, (errors.own_error, errors.mean_error))
        self._fabric, self._buckets = fabric, []
        codec, density, feedback = compression
        pieces = _pieces(
            errors.mean_error, _owned_chunks(parts, fabric.size)[fabric.rank]
        )
        for part, (_, mean_error) in zip(parts, pieces, strict=True):
            own = Feedback(errors.own_error[part], mean_error, errors.turn)
            mean = CompressedAllReduce(
                fabric, x[part], codec, density, feedback=feedback, state=own
            )
            self._buckets.append((part, mean))
        self._to_owners = [fabric.messages() for _ in range(WINDOW_BUCKETS)]
        self._from_owners = fabric.messages()
        self._thread, self._mutex = CommunicationThread(fabric), fabric.mutex()
        self._queue: deque[_Started] = deque()
        self._is_sending, self._unstarted = False, len(parts)

    def _start_buckets(self, *, is_last: bool) -> None:  # noqa: ARG002
        while self._unstarted and self._fabric.size > 1:
            part, mean = self._buckets[self._unstarted - 1]
            if part.start < self.ready_from:
                return
            self._unstarted, self._started_from = self._unstarted - 1, part.start
            finish(self._x)  # the wait for the backward pass is not update time
            chunks = mean.scatter(self._x[part])
            channel = self._to_owners[self._unstarted % WINDOW_BUCKETS]
            with self._mutex:
                self._queue.append((mean, chunks, channel))
                was_sending, self._is_sending = self._is_sending, True
            if not was_sending:
                self._thread.begin(self._send_queue)

    def _send_queue(self, timers: CategoryTimers) -> None:
        """Send buckets until none is left, without ever waiting for a mean."""
        started = self._fabric.now()
        in_flight: deque[_Started] = deque()
        while self._fill_window(in_flight):
            mean, _, channel = in_flight.popleft()
            channel.wait()
            with np.errstate(all="ignore"):  # divergence shows in the loss
                self._post(self._from_owners, mean.reduce())
        timers.transfer += self._fabric.now() - started

    def _fill_window(self, in_flight: deque[_Started]) -> bool:
        """Post queued buckets while channels are free; return whether any is sent."""
        with self._mutex:
            count = min(len(self._queue), WINDOW_BUCKETS - len(in_flight))
            taken = [self._queue.popleft() for _ in range(count)]
            self._is_sending = bool(in_flight or taken)
        for _, chunks, channel in taken:
            self._post(channel, chunks)
        in_flight += taken
        return bool(in_flight)

    def _post(self, channel: Messages, transfer: Transfer) -> None:
        traffic, (sends, receives) = self._fabric.ledger.traffic, transfer
        for out, rank in receives:
            channel.receive(out, rank)
            traffic.received(out.nbytes)
        for values, rank in sends:
            channel.send(values, rank)
            traffic.sent(values.nbytes)

    def _wait(self) -> None:
        fabric = self._fabric
        if fabric.size == 1:
            return
        entered = fabric.now()
        self._thread.join()
        self._from_owners.wait()
        fabric.ledger.met(entered, fabric.now())
        with fabric.ledger.updating:
            for part, mean in self._buckets:
                mean.decode(self._x[part])
        self._unstarted = len(self._buckets)

    def _check(self) -> None:
        if self._fabric.size > 1:
            self._buckets[0][1].check_range(self._x)

    def retract(self) -> None:
        super().retract()
        for _, mean in self._buckets:
            mean.turn -= 1

    def close(self) -> None:
        """Free the thread and the channels; collective."""
        self._thread.close()
        for channel in (*self._to_owners, self._from_owners):
            channel.close()

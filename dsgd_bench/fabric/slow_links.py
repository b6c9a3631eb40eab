"""Software emulation of slow links, with added latency and limited bandwidth.

This wrapper works over any fabric and is meant for clusters whose network cannot be
reconfigured. Data still travels over the real network, and an operation completes when
both the real transfer and the emulated one have finished. Communication that would
overlap with computation on a real slow link also overlaps here.

A slow rank has one port per direction, and a slow pair has one link per direction. Each
serializes bytes at the bandwidth `rate`. A message then arrives after the latency
`seconds`, which does not occupy the port. A message occupies all ports on its path at
once, as with cut-through switching. An RMA operation is a request and a reply, one of
which has no payload, so the request of a get queues behind a put as on a real link.

Two-sided messages carry their departure time, so the receiver can queue them at its
port. The RMA transfers of a window queue in `PortQueues`, whatever their origin. A
block that is put back after `getting` streams: it returns while it still arrives.

Vectors count with the `scale` of the traffic counters, and control words as they are.

RMA operations are delayed in `flush`, messages in `arrive` and `wait`, and collectives
before they return. For a collective, every rank adds the time of a ring all-reduce over
the slowest link: 2 (n - 1) messages and 2 (n - 1) / n of the bytes, or half of that
time for an all-gather or an all-to-all. Concurrent collectives are serialized.
"""

import threading
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import Array
from dsgd_bench.fabric.base import (
    BITS_PER_BYTE,
    WORD_BYTES,
    Fabric,
    Messages,
    VectorWindow,
    Window,
    WordWindow,
)
from dsgd_bench.fabric.port_queues import IN, OUT, PortQueues
from dsgd_bench.fabric.wrapped import WrappedFabric
from dsgd_bench.spec.trial import SlowLinksSpec

if TYPE_CHECKING:
    from dsgd_bench.arrays.sixteen_bit import SixteenBitFormat


def with_slow_links(fabric: Fabric, settings: SlowLinksSpec) -> Fabric:
    """Wrap `fabric` with slow links, or return it unchanged if no link is slow.

    Parameters
    ----------
    settings : SlowLinksSpec
        The slow links with their latency and bandwidth. If it lists neither ranks nor
        pairs, all links are slow.
    """
    if fabric.size == 1 or not (settings.seconds or settings.bandwidth):
        return fabric
    return SlowLinkFabric(fabric, settings)


def links_among(settings: SlowLinksSpec, ranks: Sequence[int]) -> SlowLinksSpec:
    """Return the slow links between some of the `ranks`, renumbered from 0."""
    new = {rank: k for k, rank in enumerate(ranks)}
    slow = tuple(new[rank] for rank in settings.ranks if rank in new)
    ends = (map(int, pair.split("-")) for pair in settings.pairs)
    pairs = tuple(f"{new[a]}-{new[b]}" for a, b in ends if a in new and b in new)
    if (settings.ranks or settings.pairs) and not (slow or pairs):
        return SlowLinksSpec()  # empty lists would make every link slow
    return SlowLinksSpec(slow, pairs, settings.seconds, settings.bandwidth)


class SlowLinkFabric(WrappedFabric):
    """A fabric wrapper that delays transfers over the selected links."""

    def __init__(self, fabric: Fabric, settings: SlowLinksSpec) -> None:
        super().__init__(fabric)
        self._ports = SlowPorts(fabric, settings)
        # Shared-memory reads would bypass the delay. Disable them even on ranks without
        # a slow link, because all ranks must use the same variant of an exchange.
        self.reach = frozenset({fabric.rank})
        self.near = frozenset(k for k in fabric.near if not self._ports.is_slow(k))
        self._ring_busy_until = -np.inf  # when the pending collectives finish sending

    def average(self, x: Array) -> None:
        self._fabric.average(x)
        done = self._fabric.now()
        self._extend_collective(done, done + self._ring_seconds(x.nbytes))

    def averaging(self, x: Array) -> AbstractContextManager[None]:
        return self._averaging(x, x.nbytes)

    def sixteen_bit_averaging(
        self, form: "SixteenBitFormat"
    ) -> Callable[[Array], AbstractContextManager[None]] | None:
        """Return `averaging` in 16 bits if the bytes are scaled, and otherwise None.

        Scaled bytes do not travel, so packing them into messages would only cost time.
        """
        return partial(self._rounded_averaging, form) if self._ports.scale > 1 else None

    @contextmanager
    def _rounded_averaging(self, form: "SixteenBitFormat", x: Array) -> Iterator[None]:
        nbytes = 2 * x.size
        form.round(x)
        with self._averaging(x, nbytes):
            yield
        form.round(x)
        self.ledger.traffic.swapped(nbytes - x.nbytes, messages=0)

    @contextmanager
    def _averaging(self, x: Array, nbytes: int) -> Iterator[None]:
        n = self._fabric.size
        entered = max(self._fabric.now(), self._ring_busy_until)
        sent = 2 * (n - 1) / n * nbytes * self._ports.scale
        self._ring_busy_until = entered + sent * self._ports.per_byte
        completes_at = self._ring_busy_until + 2 * (n - 1) * self._ports.seconds
        with self._fabric.averaging(x):
            yield
        self._extend_collective(self._fabric.now(), completes_at)

    def all_to_all(self, values: NDArray[Any], out: NDArray[Any]) -> None:
        self._fabric.all_to_all(values, out)
        self._delay_by_half_ring(values.nbytes)

    def all_gather(self, values: NDArray[Any]) -> None:
        self._fabric.all_gather(values)
        self._delay_by_half_ring(values.nbytes)

    def _delay_by_half_ring(self, nbytes: int) -> None:
        done = self._fabric.now()
        self._extend_collective(done, done + self._ring_seconds(nbytes) / 2)

    def _ring_seconds(self, nbytes: int) -> float:
        n = self._fabric.size
        chunk_seconds = nbytes * self._ports.scale / n * self._ports.per_byte
        return 2 * (n - 1) * (self._ports.seconds + chunk_seconds)

    def _extend_collective(self, since: float, until: float) -> None:
        """Extend a collective from `since` to `until`; count the delay as transfer."""
        if until > since:
            self._ports.pause_until(until)
            self._fabric.ledger.met(since, self._fabric.now())

    def vectors(self, length: int, like: NDArray[Any]) -> VectorWindow:
        window = self._fabric.vectors(length, like)
        return SlowVectorWindow(self._ports, window, PortQueues(self._fabric))

    def words(self, count: int) -> WordWindow:
        return SlowWordWindow(self._ports, self._fabric.words(count))

    def messages(self) -> Messages:
        return SlowMessages(self._ports, self._fabric)


class SlowPorts:
    """The slow links of a rank and the time until which each is busy.

    Attributes
    ----------
    seconds : float
        Added latency per message.
    per_byte : float
        Serialization time in seconds per byte.
    scale : float
        Bytes on the link per byte of a vector.
    """

    def __init__(self, fabric: Fabric, settings: SlowLinksSpec) -> None:
        self._fabric, self.rank = fabric, fabric.rank
        self.now = fabric.now
        self.seconds, self.scale = settings.seconds, fabric.ledger.traffic.scale
        self.per_byte = (
            BITS_PER_BYTE / settings.bandwidth if settings.bandwidth else 0.0
        )
        self._ranks = frozenset(settings.ranks)
        self._pairs = frozenset(
            frozenset(map(int, pair.split("-"))) for pair in settings.pairs
        )
        self._all_slow = not settings.ranks and not settings.pairs
        self._busy_until: dict[Hashable, float] = defaultdict(lambda: -np.inf)
        self._lock = threading.Lock()  # helper threads send, too

    def is_slow(self, rank: int) -> bool:
        """Return whether the path between this rank and `rank` is slow."""
        return bool(self._slow_ports_between(self.rank, rank))

    def has_slow_ports(self, rank: int) -> bool:
        """Return whether all links of `rank` are slow, and share its two ports."""
        return self._all_slow or rank in self._ranks

    def _slow_ports_between(self, source: int, target: int) -> list[Hashable]:
        """Return the slow ports and links on the path from `source` to `target`."""
        if source == target:
            return []
        ports: list[Hashable] = []
        if self.has_slow_ports(source):
            ports.append((OUT, source))
        if self.has_slow_ports(target):
            ports.append((IN, target))
        if frozenset((source, target)) in self._pairs:
            ports.append(f"{source}-{target}")
        return ports

    def reserve(
        self, source: int, target: int, nbytes: float, start: float | None = None
    ) -> float:
        """Reserve the slow ports for a message and return when its last byte leaves.

        Parameters
        ----------
        source, target : int
            Sending and receiving rank; one of them is this rank.
        nbytes : float
            Size of the message.
        start : float, optional
            Earliest start time; by default the current time.
        """
        return self._reserve_ports(
            self._slow_ports_between(source, target), nbytes, start
        )

    def receive(self, source: int, nbytes: float, sent: float) -> float:
        """Return the arrival time of a message whose last byte left at `sent`.

        The sender has already accounted for all ports except this rank's incoming one.
        """
        incoming_port = (IN, self.rank)
        ports = [
            port
            for port in self._slow_ports_between(source, self.rank)
            if port == incoming_port
        ]
        start = sent - nbytes * self.per_byte
        return self._reserve_ports(ports, nbytes, start) + self.seconds

    def round_trip(self, rank: int, request_bytes: float, reply_bytes: float) -> float:
        """Return the completion time of an RMA operation on `rank`.

        The request carries `request_bytes` bytes and the reply `reply_bytes` bytes.
        """
        origin = self.rank
        request_arrival = (
            self.reserve(origin, rank, request_bytes or WORD_BYTES) + self.seconds
        )
        return (
            self.reserve(rank, origin, reply_bytes, request_arrival)
            if reply_bytes
            else request_arrival
        ) + self.seconds

    def _reserve_ports(
        self, ports: Sequence[Hashable], nbytes: float, start: float | None
    ) -> float:
        duration = nbytes * self.per_byte
        start = self._fabric.now() if start is None else start
        with self._lock:
            start = max([start, *(self._busy_until[port] for port in ports)])
            for port in ports:
                self._busy_until[port] = start + duration
        return start + duration

    def pause_until(self, time: float) -> None:
        """Sleep until the clock reaches `time`."""
        remaining = time - self._fabric.now()
        if remaining > 0.0:
            self._fabric.pause(remaining)


class SlowWindow:
    """`base.Window` whose `flush` waits for the emulated slow transfers to finish.

    Parameters
    ----------
    window : Window
        The window that performs the transfers; freed together with the wrapper.
    """

    def __init__(self, ports: SlowPorts, window: Window) -> None:
        self._ports, self._window = ports, window
        self.connect = getattr(window, "connect", None)
        self._completes_at: dict[int, float] = {}

    @property
    def memory(self) -> NDArray[Any]:
        return self._window.memory

    def get(self, rank: int, part: slice, out: NDArray[Any]) -> None:
        self._reserve_round_trip(rank, reply_bytes=out.nbytes)
        self._window.get(rank, part, out)

    def put(self, values: NDArray[Any], rank: int, part: slice) -> None:
        self._reserve_round_trip(rank, request_bytes=values.nbytes)
        self._window.put(values, rank, part)

    def fetch(self, rank: int, part: slice, out: NDArray[Any]) -> None:
        self._reserve_round_trip(rank, reply_bytes=out.nbytes)
        self._window.fetch(rank, part, out)

    def accumulate(self, values: NDArray[Any], rank: int, part: slice) -> None:
        self._reserve_round_trip(rank, request_bytes=values.nbytes)
        self._window.accumulate(values, rank, part)

    def _reserve_round_trip(
        self, rank: int, request_bytes: int = 0, reply_bytes: int = 0
    ) -> None:
        if self._ports.is_slow(rank):
            completes_at = self._ports.round_trip(rank, request_bytes, reply_bytes)
            self._delay_flush(rank, completes_at)

    def _delay_flush(self, rank: int, until: float) -> None:
        self._completes_at[rank] = max(until, self._completes_at.get(rank, until))

    def flush(self, rank: int) -> None:
        self._window.flush(rank)
        if rank in self._completes_at:
            self._ports.pause_until(self._completes_at.pop(rank))

    def sync(self) -> None:
        self._window.sync()

    def free(self) -> None:
        self._window.free()


class SlowVectorWindow(SlowWindow):
    """`base.VectorWindow` over slow links, which owns its `queues`."""

    def __init__(
        self, ports: SlowPorts, window: VectorWindow, queues: PortQueues
    ) -> None:
        super().__init__(ports, window)
        self._vectors, self._queues = window, queues
        # by rank and offset, when each block since the last flush began to arrive
        self._arriving_since: dict[int, dict[int, float]] = defaultdict(dict)

    @property
    def local(self) -> NDArray[Any]:
        return self._vectors.local

    def within_reach(self, rank: int) -> NDArray[Any] | None:
        # direct memory access would bypass the delay
        return None if self._ports.is_slow(rank) else self._vectors.within_reach(rank)

    def getting(self, rank: int, part: slice, out: NDArray[Any]) -> Callable[[], None]:
        if not self._ports.is_slow(rank):
            return self._vectors.getting(rank, part, out)
        arrival = self._reserve_get(rank, out.nbytes)
        self._arriving_since[rank][part.start] = arrival - self._seconds_for(out.nbytes)
        wait = self._vectors.getting(rank, part, out)

        def wait_for_link() -> None:
            wait()
            self._ports.pause_until(arrival)

        return wait_for_link

    def put(self, values: NDArray[Any], rank: int, part: slice) -> None:
        if self._ports.is_slow(rank):
            start = self._arriving_since[rank].pop(part.start, self._ports.now())
            self._reserve_put(rank, values.nbytes, start)
        self._window.put(values, rank, part)

    def flush(self, rank: int) -> None:
        self._arriving_since.pop(rank, None)
        super().flush(rank)

    def free(self) -> None:
        super().free()
        self._queues.free()

    def _reserve_round_trip(
        self, rank: int, request_bytes: int = 0, reply_bytes: int = 0
    ) -> None:
        if not self._ports.is_slow(rank):
            return
        if reply_bytes:
            self._reserve_get(rank, reply_bytes)
        else:
            self._reserve_put(rank, request_bytes, self._ports.now())

    def _reserve_get(self, rank: int, nbytes: int) -> float:
        """Queue a request and its reply, and return the arrival time of the reply."""
        ports = self._ports
        requested = ports.reserve(ports.rank, rank, WORD_BYTES) + ports.seconds
        arrival = self._queue(rank, ports.rank, nbytes, requested) + ports.seconds
        self._delay_flush(rank, arrival)
        return arrival

    def _reserve_put(self, rank: int, nbytes: int, start: float) -> None:
        ports = self._ports
        departure = max(ports.now(), self._queue(ports.rank, rank, nbytes, start))
        self._delay_flush(rank, departure + 2 * ports.seconds)

    def _queue(self, source: int, target: int, nbytes: int, start: float) -> float:
        """Queue a payload at every port on its path; return when it has passed all."""
        ports, seconds = self._ports, self._seconds_for(nbytes)
        end = ports.reserve(source, target, nbytes * ports.scale, start)
        for rank, direction in ((source, OUT), (target, IN)):
            if seconds and ports.has_slow_ports(rank):
                end = max(end, self._queues.reserve(rank, direction, start, seconds))
        return end

    def _seconds_for(self, nbytes: int) -> float:
        return nbytes * self._ports.scale * self._ports.per_byte


class SlowWordWindow(SlowWindow):
    """`base.WordWindow` over slow links, parameters as for `SlowWindow`."""

    def __init__(self, ports: SlowPorts, window: WordWindow) -> None:
        super().__init__(ports, window)
        self._words = window

    def within_reach(self, rank: int) -> NDArray[Any] | None:
        return None if self._ports.is_slow(rank) else self._words.within_reach(rank)

    def add(self, value: int, rank: int, index: int) -> int:
        with self._delayed_word_operation(rank):
            return self._words.add(value, rank, index)

    def adding(self, value: int, rank: int, index: int) -> Callable[[], int | None]:
        poll, ports = self._words.adding(value, rank, index), self._ports
        if not ports.is_slow(rank):
            return poll
        completes_at = ports.round_trip(rank, request_bytes=0, reply_bytes=0)
        return lambda: poll() if ports.now() >= completes_at else None

    def read(self, rank: int, index: int) -> int:
        with self._delayed_word_operation(rank):
            return self._words.read(rank, index)

    def peek(self, rank: int, index: int) -> int:
        with self._delayed_word_operation(rank):
            return self._words.peek(rank, index)

    def compare_and_swap(self, old: int, new: int, rank: int, index: int) -> int:
        with self._delayed_word_operation(rank):
            return self._words.compare_and_swap(old, new, rank, index)

    def rest(self, rank: int, index: int, seen: int, seconds: float) -> None:
        self._words.rest(rank, index, seen, seconds)

    @contextmanager
    def _delayed_word_operation(self, rank: int) -> Iterator[None]:
        """Delay a word operation until it and all earlier operations are complete."""
        self._reserve_round_trip(rank)
        yield
        if rank in self._completes_at:
            self._ports.pause_until(self._completes_at.pop(rank))


class SlowMessages:
    """`base.Messages` that delays delivery over slow links.

    Each message over a slow link is preceded by a timestamp on a separate channel. It
    gives the time, on rank 0's clock, at which the last byte leaves the sender, and the
    message's size on the link.
    """

    def __init__(self, ports: SlowPorts, fabric: Fabric) -> None:
        self._ports, self._rank = ports, fabric.rank
        self._offset = fabric.offsets[fabric.rank]
        self._messages, self._stamps = fabric.messages(), fabric.messages()
        self._departure_stamps: list[NDArray[Any]] = []
        self._sent_until = -np.inf
        self._expected: list[tuple[NDArray[Any], int]] = []

    def send(self, values: NDArray[Any], rank: int) -> None:
        self._send(values, rank, values.nbytes * self._ports.scale)

    def send_words(self, words: NDArray[Any], rank: int) -> None:
        self._send(words, rank, words.nbytes)

    def _send(self, values: NDArray[Any], rank: int, nbytes: float) -> None:
        if self._ports.is_slow(rank):
            departure = self._ports.reserve(self._rank, rank, nbytes)
            self._sent_until = max(self._sent_until, departure)
            self._departure_stamps.append(np.array([departure - self._offset, nbytes]))
            self._stamps.send_words(self._departure_stamps[-1], rank)
        self._messages.send(values, rank)

    def receive(self, out: NDArray[Any], rank: int) -> None:
        if self._ports.is_slow(rank):
            self._expected.append((np.zeros(2), rank))
            self._stamps.receive(self._expected[-1][0], rank)
        self._messages.receive(out, rank)

    def arrive(self) -> None:
        self._messages.arrive()
        self._stamps.arrive()
        self._ports.pause_until(self._last_arrival())

    def _last_arrival(self) -> float:
        """Return the arrival time of the last expected message.

        Each message is delayed by its own link, and then queues in order of departure
        at this rank's incoming port.
        """
        latest = -np.inf
        for stamp, rank in sorted(self._expected, key=lambda entry: entry[0].item(0)):
            latest = max(latest, self._arrival(stamp, rank))
        self._expected.clear()
        return latest

    def _arrival(self, stamp: NDArray[Any], rank: int) -> float:
        departure, nbytes = stamp.tolist()
        return self._ports.receive(rank, nbytes, departure + self._offset)

    def wait(self) -> None:
        self.arrive()
        self._messages.wait()
        self._stamps.wait()
        self._ports.pause_until(self._sent_until)
        self._departure_stamps.clear()

    def take(self, out: NDArray[Any]) -> tuple[int, int]:
        rank, count = self._messages.take(out)
        if self._ports.is_slow(rank):
            stamp = np.zeros(2)
            self._stamps.receive(stamp, rank)
            self._stamps.arrive()
            self._ports.pause_until(self._arrival(stamp, rank))
        return rank, count

    def close(self) -> None:
        self._ports.pause_until(self._sent_until)
        self._messages.close()
        self._stamps.close()

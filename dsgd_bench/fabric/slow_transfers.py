"""Window and message wrappers that delay transfers over emulated slow links."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.fabric.base import Fabric, VectorWindow, Window, WordWindow
from dsgd_bench.fabric.slow_ports import SlowPorts


class SlowWindow:
    """`base.Window` whose `flush` waits for the emulated slow transfers to finish.

    Parameters
    ----------
    ports : SlowPorts
        The slow links of this rank.
    window : Window
        The window that performs the transfers; freed together with the wrapper.
    """

    def __init__(self, ports: SlowPorts, window: Window) -> None:
        self._ports, self._window = ports, window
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
            self._completes_at[rank] = max(
                completes_at, self._completes_at.get(rank, completes_at)
            )

    def flush(self, rank: int) -> None:
        self._window.flush(rank)
        if rank in self._completes_at:
            self._ports.pause_until(self._completes_at.pop(rank))

    def sync(self) -> None:
        self._window.sync()

    def free(self) -> None:
        self._window.free()


class SlowVectorWindow(SlowWindow):
    """`base.VectorWindow` over slow links, parameters as for `SlowWindow`."""

    def __init__(self, ports: SlowPorts, window: VectorWindow) -> None:
        super().__init__(ports, window)
        self._vectors = window

    @property
    def local(self) -> NDArray[Any]:
        return self._vectors.local

    def within_reach(self, rank: int) -> NDArray[Any] | None:
        # direct memory access would bypass the delay
        return None if self._ports.is_slow(rank) else self._vectors.within_reach(rank)

    def getting(self, rank: int, part: slice, out: NDArray[Any]) -> Callable[[], None]:
        self._reserve_round_trip(rank, reply_bytes=out.nbytes)
        completes_at, wait = (
            self._completes_at.get(rank),
            self._vectors.getting(rank, part, out),
        )

        def wait_for_link() -> None:
            wait()
            if completes_at is not None:
                self._ports.pause_until(completes_at)

        return wait_for_link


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
    gives the time, on rank 0's clock, at which the last byte leaves the sender.
    """

    def __init__(self, ports: SlowPorts, fabric: Fabric) -> None:
        self._ports, self._rank = ports, fabric.rank
        self._offset = fabric.offsets[fabric.rank]
        self._messages, self._stamps = fabric.messages(), fabric.messages()
        self._departure_stamps: list[NDArray[Any]] = []
        self._sent_until = -np.inf
        self._expected: list[tuple[NDArray[Any], int, int]] = []

    def send(self, values: NDArray[Any], rank: int) -> None:
        if self._ports.is_slow(rank):
            departure = self._ports.reserve(self._rank, rank, values.nbytes)
            self._sent_until = max(self._sent_until, departure)
            self._departure_stamps.append(np.array([departure - self._offset]))
            self._stamps.send_words(self._departure_stamps[-1], rank)
        self._messages.send(values, rank)

    def send_words(self, words: NDArray[Any], rank: int) -> None:
        self.send(words, rank)

    def receive(self, out: NDArray[Any], rank: int) -> None:
        if self._ports.is_slow(rank):
            self._expected.append((np.zeros(1), rank, out.nbytes))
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
        for stamp, rank, nbytes in sorted(
            self._expected, key=lambda entry: entry[0].item()
        ):
            sent = stamp.item() + self._offset
            latest = max(latest, self._ports.receive(rank, nbytes, sent))
        self._expected.clear()
        return latest

    def wait(self) -> None:
        self.arrive()
        self._messages.wait()
        self._stamps.wait()
        self._ports.pause_until(self._sent_until)
        self._departure_stamps.clear()

    def take(self, out: NDArray[Any]) -> tuple[int, int]:
        rank, count = self._messages.take(out)
        if self._ports.is_slow(rank):
            stamp = np.zeros(1)
            self._stamps.receive(stamp, rank)
            self._stamps.arrive()
            nbytes = count * out.itemsize
            sent = stamp.item() + self._offset
            self._ports.pause_until(self._ports.receive(rank, nbytes, sent))
        return rank, count

    def close(self) -> None:
        self._ports.pause_until(self._sent_until)
        self._messages.close()
        self._stamps.close()

"""Simulated two-sided messages, with stricter semantics than MPI.

A send completes only after the message has crossed the network and its receive has been
posted. Code that relies on MPI buffering therefore fails with a reported deadlock. Only
an `Interconnect` sends short messages eagerly, as real libraries do.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.errors import FabricError
from dsgd_bench.fabric.virtual.flows import moment
from dsgd_bench.fabric.virtual.mailbox import ANYBODY, Box, Letter, Request
from dsgd_bench.fabric.virtual.rank import VirtualRank


class VirtualMessages:
    """`base.Messages` in virtual time.

    Parameters
    ----------
    fabric : VirtualRank
        This rank.
    channel : int
        Channel number, identical on all ranks.
    """

    def __init__(self, fabric: VirtualRank, channel: int) -> None:
        self._fabric, self._world = fabric, fabric.world
        boxes = fabric.world.boxes
        if channel not in boxes:  # the first rank creates the mailboxes of all ranks
            boxes[channel] = [Box() for _ in range(fabric.size)]
        self._boxes = boxes[channel]
        self._mine = self._boxes[fabric.rank]
        self._sends: list[tuple[Letter, NDArray[Any], bytes]] = []
        self._receives: list[tuple[Request, NDArray[Any], bytes]] = []

    def send(self, values: NDArray[Any], rank: int) -> None:
        self._send(values, rank, values.nbytes * self._world.network.scale)

    def send_words(self, words: NDArray[Any], rank: int) -> None:
        self._send(words, rank, words.nbytes)

    def _send(self, values: NDArray[Any], rank: int, size: float) -> None:
        """Start sending a message that has `size` bytes on the wire."""
        box, network = self._boxes[rank], self._world.network
        letter = Letter(self._fabric.rank, rank, values.copy(), size, self._world.time)
        letter.may_leave = network.keeps(size)
        if letter.may_leave or not network.on_request:
            self._carry(letter)
        last = box.last_arrival  # messages from one sender are non-overtaking
        if isinstance(letter.arrives, float):
            letter.announced = letter.arrives = max(letter.arrives, last[letter.source])
        else:
            letter.announced = max(letter.announced, last[letter.source])
        last[letter.source] = letter.announced
        self._sends.append((letter, values, self._lent(values)))
        if request := box.put(letter):
            self._hand_over(letter, request)

    def _carry(self, letter: Letter) -> None:
        """Start a message's network transfer at the current time."""
        world, now = self._world, self._world.time
        left, arrives = world.network.message(
            letter.source, letter.target, letter.size, now
        )
        if world.strict:
            left = arrives = now + world.stretched(moment(arrives) - now)
        letter.left, letter.arrives = left, arrives

    def _hand_over(self, letter: Letter, request: Request) -> None:
        """Match a message with a receive and wake the waiters on both."""
        request.letter, letter.may_leave = letter, True
        if letter.arrives is None:
            self._carry(letter)
        self._world.alive()
        for task in (*letter.waiting, *request.waiting):
            self._world.wake(task)

    def _lent(self, values: NDArray[Any]) -> bytes:
        """Return a copy of a buffer, to detect modification; empty unless strict."""
        return values.tobytes() if self._world.strict else b""

    def receive(self, out: NDArray[Any], rank: int) -> None:
        request = self._post(out, rank)
        self._receives.append((request, out, self._lent(out)))

    def _post(self, out: NDArray[Any], rank: int) -> Request:
        if self._world.strict and out.dtype.kind == "f":
            out.fill(np.nan)
        request = Request(rank)
        if letter := self._mine.ask(request):
            self._hand_over(letter, request)
        return request

    def arrive(self) -> None:
        for request, out, lent in self._receives:
            letter = self._letter(request)
            if self._lent(out) != lent:
                raise FabricError(
                    f"rank {self._fabric.rank} modified the buffer of a receive from "
                    f"rank {letter.source} before the receive completed"
                )
            if letter.values.size != out.size:
                raise FabricError(
                    f"rank {self._fabric.rank} expects {out.size} elements from rank "
                    f"{letter.source}, which sent {letter.values.size}"
                )
            np.copyto(out, letter.values)
        self._receives.clear()

    def wait(self) -> None:
        self.arrive()
        world = self._world
        for letter, values, lent in self._sends:
            with world.in_call(self._fabric.rank):
                while not letter.may_leave:
                    world.park("waits for its message to be received", letter.waiting)
                world.sleep_until(moment(letter.left))
            if self._lent(values) != lent:
                raise FabricError(
                    f"rank {self._fabric.rank} modified the buffer of a send before "
                    "the send completed"
                )
        self._sends.clear()

    def _letter(self, request: Request) -> Letter:
        """Wait until the receive is matched and its message has arrived."""
        whose = "any rank" if request.source == ANYBODY else f"rank {request.source}"
        with self._world.in_call(self._fabric.rank):
            while request.letter is None:
                self._world.park(f"waits for a message from {whose}", request.waiting)
            self._world.sleep_until(moment(request.letter.arrives))
        return request.letter

    def take(self, out: NDArray[Any]) -> tuple[int, int]:
        letter = self._letter(self._post(out, ANYBODY))
        if letter.values.size > out.size:
            raise FabricError(
                f"rank {self._fabric.rank} has a receive buffer of {out.size} "
                f"elements, but rank {letter.source} sent {letter.values.size}"
            )
        out[: letter.values.size] = letter.values
        return letter.source, letter.values.size

    def close(self) -> None:
        self.wait()
        self._fabric.barrier()
        if left := self._mine.sources():
            raise FabricError(
                f"rank {self._fabric.rank} closed a channel with unreceived messages "
                f"from ranks {left}"
            )

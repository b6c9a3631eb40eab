"""Simulated two-sided messages, with stricter semantics than MPI.

A send completes only after the message has crossed the network and its receive has been
posted. Code that relies on MPI buffering therefore fails with a reported deadlock. Only
an `Interconnect` sends short messages eagerly, as real libraries do.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.errors import FabricError
from dsgd_bench.fabric.virtual.flows import completion_time
from dsgd_bench.fabric.virtual.message_matching import (
    ANY_SOURCE,
    InFlightMessage,
    MatchingQueues,
    PostedReceive,
)
from dsgd_bench.fabric.virtual.network import MAX_CONTROL_BYTES
from dsgd_bench.fabric.virtual.rank import VirtualRank
from dsgd_bench.fabric.virtual.staging_costs import not_before


class VirtualMessages:
    """`base.Messages` in virtual time."""

    def __init__(self, fabric: VirtualRank, channel: int) -> None:
        self._fabric, self._world = fabric, fabric.world
        mailboxes = fabric.world.mailboxes
        # the first rank creates the mailboxes of all ranks
        if channel not in mailboxes:
            mailboxes[channel] = [MatchingQueues() for _ in range(fabric.size)]
        self._mailboxes = mailboxes[channel]
        self._mailbox = self._mailboxes[fabric.rank]
        self._sends: list[tuple[InFlightMessage, NDArray[Any], bytes]] = []
        self._receives: list[tuple[PostedReceive, NDArray[Any], bytes]] = []

    def send(self, values: NDArray[Any], rank: int) -> None:
        scale = self._world.network.scale**self._fabric.ledger.traffic.growth
        self._send(values, rank, values.nbytes * scale)

    def send_words(self, words: NDArray[Any], rank: int) -> None:
        self._send(words, rank, words.nbytes)

    def _send(self, values: NDArray[Any], rank: int, size: float) -> None:
        """Start sending a message that has `size` bytes on the wire."""
        mailbox, network = self._mailboxes[rank], self._world.network
        message = InFlightMessage(
            self._fabric.rank, rank, values.copy(), size, self._world.time
        )
        message.may_complete = network.is_eager(size)
        if message.may_complete or not network.waits_for_receive:
            self._start_transfer(message)
        # messages from one sender are non-overtaking
        last_arrival = mailbox.last_arrival
        if isinstance(message.arrival, float):
            message.announced_at = message.arrival = max(
                message.arrival, last_arrival[message.source]
            )
        else:
            message.announced_at = max(
                message.announced_at, last_arrival[message.source]
            )
        last_arrival[message.source] = message.announced_at
        self._sends.append((message, values, self._snapshot(values)))
        if request := mailbox.put(message):
            self._match(message, request)

    def _start_transfer(self, message: InFlightMessage) -> None:
        """Start a message's network transfer at the current time."""
        world, now = self._world, self._world.time
        departure, arrival = world.network.message(
            message.source, message.target, message.size, now
        )
        if world.strict:
            departure = arrival = now + world.jittered(completion_time(arrival) - now)
        elif (staging := world.network.staging) and message.size > MAX_CONTROL_BYTES:
            staged = staging.message(message.source, message.target, message.size, now)
            departure, arrival = map(not_before, (departure, arrival), staged)
        message.departure, message.arrival = departure, arrival

    def _match(self, message: InFlightMessage, request: PostedReceive) -> None:
        """Match a message with a receive and wake the waiters on both."""
        request.message, message.may_complete = message, True
        if message.arrival is None:
            self._start_transfer(message)
        self._world.record_progress()
        for task in (*message.waiting, *request.waiting):
            self._world.wake(task)

    def _snapshot(self, values: NDArray[Any]) -> bytes:
        """Return a copy of a buffer, to detect modification; empty unless strict."""
        return values.tobytes() if self._world.strict else b""

    def receive(self, out: NDArray[Any], rank: int) -> None:
        request = self._post(out, rank)
        self._receives.append((request, out, self._snapshot(out)))

    def _post(self, out: NDArray[Any], rank: int) -> PostedReceive:
        if self._world.strict and out.dtype.kind == "f":
            out.fill(np.nan)
        request = PostedReceive(rank)
        if message := self._mailbox.post_receive(request):
            self._match(message, request)
        return request

    def arrive(self) -> None:
        for request, out, snapshot in self._receives:
            message = self._wait_for_message(request)
            if self._snapshot(out) != snapshot:
                raise FabricError(
                    f"rank {self._fabric.rank} modified the buffer of a receive from "
                    f"rank {message.source} before the receive completed"
                )
            if message.values.size != out.size:
                raise FabricError(
                    f"rank {self._fabric.rank} expects {out.size} elements from rank "
                    f"{message.source}, which sent {message.values.size}"
                )
            np.copyto(out, message.values)
        self._receives.clear()

    def wait(self) -> None:
        self.arrive()
        world = self._world
        for message, values, snapshot in self._sends:
            with world.in_call(self._fabric.rank):
                while not message.may_complete:
                    world.park("waits for its message to be received", message.waiting)
                world.sleep_until(completion_time(message.departure))
            if self._snapshot(values) != snapshot:
                raise FabricError(
                    f"rank {self._fabric.rank} modified the buffer of a send before "
                    "the send completed"
                )
        self._sends.clear()

    def _wait_for_message(self, request: PostedReceive) -> InFlightMessage:
        """Wait until the receive is matched and its message has arrived."""
        sender = (
            "any rank" if request.source == ANY_SOURCE else f"rank {request.source}"
        )
        with self._world.in_call(self._fabric.rank):
            while request.message is None:
                self._world.park(f"waits for a message from {sender}", request.waiting)
            self._world.sleep_until(completion_time(request.message.arrival))
        return request.message

    def take(self, out: NDArray[Any]) -> tuple[int, int]:
        message = self._wait_for_message(self._post(out, ANY_SOURCE))
        if message.values.size > out.size:
            raise FabricError(
                f"rank {self._fabric.rank} has a receive buffer of {out.size} "
                f"elements, but rank {message.source} sent {message.values.size}"
            )
        out[: message.values.size] = message.values
        return message.source, message.values.size

    def close(self) -> None:
        self.wait()
        self._fabric.barrier()
        if unreceived := self._mailbox.sources():
            raise FabricError(
                f"rank {self._fabric.rank} closed a channel with unreceived messages "
                f"from ranks {unreceived}"
            )

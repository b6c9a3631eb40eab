"""Two-sided messages: in-order delivery, and rejection of misuse that MPI tolerates."""

from typing import Any

import numpy as np
import pytest

from dsgd_bench.errors import FabricError
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import AdversarialNetwork, World
from tests.support.worlds import Ranks

LARGE_LENGTH = 200_000
"""A vector length above the eager limit of MPI libraries."""


@pytest.mark.parametrize("length", [3, LARGE_LENGTH])
def test_messages_arrive_intact_and_in_order(
    world: Ranks, size: int, length: int
) -> None:
    def work(fabric: Fabric) -> list[float]:
        messages = fabric.messages()
        right, left = (fabric.rank + 1) % size, (fabric.rank - 1) % size
        received = []
        for step in range(5):
            out = np.empty(length)
            if size > 1:
                messages.receive(out, left)
                messages.send(np.full(length, 10.0 * fabric.rank + step), right)
                messages.wait()
                np.testing.assert_array_equal(out, out[0])
                received.append(out[0])
        messages.close()
        return received

    for rank, received in enumerate(world.together(size, work, jitter=2.0)):
        left = (rank - 1) % size
        assert received == [10.0 * left + step for step in range(5)][: 5 * (size > 1)]


def test_take_receives_from_any_source(world: Ranks, size: int) -> None:
    """Each message, even a short or empty one, arrives once and in order per sender."""

    def work(fabric: Fabric) -> list[tuple[int, list[float]]]:
        messages = fabric.messages()
        taken = []
        if fabric.rank:
            for count in (4, 2, 0):
                messages.send(np.full(count, float(fabric.rank)), 0)
                messages.wait()
        else:
            buffer = np.empty(4)
            for _ in range(3 * (size - 1)):
                source, count = messages.take(buffer)
                taken.append((source, buffer[:count].tolist()))
        messages.close()
        return taken

    taken = world.together(size, work, jitter=2.0)[0]
    for rank in range(1, size):
        sent = [values for source, values in taken if source == rank]
        assert sent == [[rank] * 4, [rank] * 2, []]
    assert len(taken) == 3 * (size - 1)


def test_take_does_not_wait_for_pending_sends(world: Ranks, size: int) -> None:
    def work(fabric: Fabric) -> float:
        messages = fabric.messages()
        reply, request = (
            np.zeros(LARGE_LENGTH),
            np.full(LARGE_LENGTH, float(fabric.rank)),
        )
        if fabric.rank == 0:
            replies = [np.full(LARGE_LENGTH, float(rank)) for rank in range(size)]
            for _ in range(size - 1):
                source, _ = messages.take(reply)
                messages.send(replies[source], source)
        else:
            messages.receive(reply, 0)
            messages.send(request, 0)
        messages.wait()
        messages.close()
        return float(reply[-1])

    results = world.together(size, work, jitter=2.0)
    assert results[1:] == [float(rank) for rank in range(1, size)]


# --- stricter than MPI


def assert_rejected(work: object, message: str) -> None:
    with pytest.raises(FabricError, match=message):
        World(2, AdversarialNetwork()).run(work)  # type: ignore[arg-type]


def test_unmatched_send_is_reported_as_deadlock() -> None:
    def work(fabric: Fabric) -> None:
        messages = fabric.messages()
        messages.send(np.zeros(3), 1 - fabric.rank)
        messages.wait()

    assert_rejected(work, "rank 0 waits for its message to be received")


def test_unmatched_receive_is_reported_as_deadlock() -> None:
    def work(fabric: Fabric) -> None:
        messages = fabric.messages()
        messages.receive(np.zeros(3), 1 - fabric.rank)
        messages.wait()

    assert_rejected(work, "rank 1 waits for a message from rank 0")


@pytest.mark.parametrize("which", ["send", "receive"])
def test_rejects_modifying_pending_buffer(which: str) -> None:
    def work(fabric: Fabric) -> None:
        messages = fabric.messages()
        values, out = np.zeros(3), np.zeros(3)
        messages.receive(out, 1 - fabric.rank)
        messages.send(values, 1 - fabric.rank)
        (values if which == "send" else out)[1] = 5.0
        messages.wait()

    assert_rejected(work, f"modified the buffer of a {which}")


def test_rejects_receive_buffer_of_wrong_size() -> None:
    def work(fabric: Fabric) -> None:
        messages = fabric.messages()
        out = np.zeros(3 + fabric.rank)
        messages.receive(out, 1 - fabric.rank)
        messages.send(np.zeros(3), 1 - fabric.rank)
        messages.wait()

    assert_rejected(work, "rank 1 expects 4 elements from rank 0, which sent 3")


def test_close_rejects_unreceived_messages() -> None:
    def work(fabric: Fabric) -> None:
        messages: Any = fabric.messages()
        if fabric.rank == 0:
            messages.send(np.zeros(3), 1)
            messages._sends.clear()  # as an eager library would
        messages.close()

    assert_rejected(work, r"unreceived messages from ranks \[0\]")

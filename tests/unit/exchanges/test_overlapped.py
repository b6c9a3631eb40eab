"""Helper-thread tasks: sequential execution, timed in a separate category."""

from typing import Any

import pytest

from dsgd_bench.exchanges.communication_thread import CommunicationThread
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.columns import CategoryTimers
from tests.support.worlds import Ranks

SECONDS = 0.02
"""Duration of one task."""

PATIENCE = 20.0
"""Timeout in seconds when one thread waits for another."""


def communicating(fabric: Fabric) -> Any:
    """Return a task that takes some time and records it."""

    def work(account: CategoryTimers) -> None:
        started = fabric.now()
        fabric.pause(SECONDS)
        account.transfer += fabric.now() - started

    return work


def test_work_is_booked_apart_and_the_wait_for_it_where_it_ends(world: Ranks) -> None:
    def work(fabric: Fabric) -> Any:
        overlapped, waited, running = CommunicationThread(fabric), [], []

        def after_the_look(account: CategoryTimers) -> None:
            """Keep the task from finishing before the check on a busy machine."""
            ends = fabric.now() + PATIENCE
            while not running and fabric.now() < ends:
                fabric.pause(SECONDS / 10)
            communicating(fabric)(account)

        def book(started: float) -> None:
            waited.append((started, fabric.now()))

        with overlapped.during(after_the_look, book):
            fabric.pause(SECONDS / 4)
            computed = fabric.now()
            running.append(overlapped.running)
        running.append(overlapped.running)
        overlapped.join()  # nothing is left, so this returns at once
        overlapped.close()
        ledger = fabric.ledger
        booked = ledger.overlapped.transfer, ledger.training.transfer
        return computed, waited, booked, running

    for computed, [(started, ended)], booked, running in world.together(1, work):
        assert computed <= started < ended
        least = SECONDS - 1e-9  # differences of clock readings are rounded
        assert ended - computed >= least
        assert booked[0] >= least
        assert booked[1] == 0.0
        assert running == [True, False]
        if world.kind == "virtual":
            assert started < computed + SECONDS / 2, "booked from before the wait"


def test_a_piece_of_work_begins_when_the_last_one_has_ended(world: Ranks) -> None:
    def work(fabric: Fabric) -> list[str]:
        overlapped, seen = CommunicationThread(fabric), []

        def piece(name: str) -> Any:
            def do(_account: CategoryTimers) -> None:
                seen.append(f"{name} begins")
                fabric.pause(SECONDS)
                seen.append(f"{name} ends")

            return do

        overlapped.begin(piece("one"))
        overlapped.begin(piece("two"))
        overlapped.join()
        overlapped.close()
        return seen

    expected = ["one begins", "one ends", "two begins", "two ends"]
    assert world.together(1, work) == [expected]


def test_a_block_that_fails_waits_for_no_work(world: Ranks) -> None:
    def work(fabric: Fabric) -> list[float]:
        overlapped, waited = CommunicationThread(fabric), []
        with (
            pytest.raises(ZeroDivisionError),
            overlapped.during(communicating(fabric), waited.append),
        ):
            raise ZeroDivisionError
        overlapped.join()
        overlapped.close()
        return waited

    assert world.together(1, work) == [[]]

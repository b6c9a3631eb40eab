"""The progress thread polls faster while data moves, judged by CPU time alone."""

import queue
import threading
import time
from itertools import cycle, islice
from types import SimpleNamespace

import pytest
from mpi4py import MPI

from dsgd_bench.fabric.mpi import progress
from dsgd_bench.fabric.mpi.progress import MIN_PERIOD_FRACTION, PollPacer

pytestmark = pytest.mark.mpi

EMPTY_SECONDS, BUSY_SECONDS = 10e-6, 150e-6


def follow(pacer, cpu_seconds, polls):
    """Return the fraction of the period after each of `polls` cyclic CPU times."""
    fractions = []
    for seconds in islice(cycle(cpu_seconds), polls):
        pacer.record_poll(seconds)
        fractions.append(pacer.fraction)
    return fractions


def test_long_transfer_is_polled_at_the_highest_rate_until_it_ends():
    pacer = PollPacer()
    follow(pacer, [EMPTY_SECONDS], 100)
    assert set(follow(pacer, [BUSY_SECONDS], 2000)[1:]) == {MIN_PERIOD_FRACTION}
    assert max(follow(pacer, [EMPTY_SECONDS, BUSY_SECONDS], 100)) <= 1 / 8
    assert follow(pacer, [EMPTY_SECONDS], 5) == [1 / 8, 1 / 4, 1 / 2, 1, 1]


def test_lone_busy_poll_causes_two_early_polls():
    fractions = follow(PollPacer(), [BUSY_SECONDS] + [EMPTY_SECONDS] * 4, 500)
    assert sum(fraction < 1 for fraction in fractions) == 2 * 100


@pytest.mark.parametrize(
    "cpu_seconds",
    [[0.0], [1e-6, 25e-6], [10e-6, 50e-6], [200e-6, 300e-6]],
    ids=["coarse clock", "cold caches", "loaded cores", "many connections"],
)
def test_empty_polls_keep_the_period(cpu_seconds):
    assert set(follow(PollPacer(), cpu_seconds, 5000)[-1000:]) == {1}


@pytest.mark.parametrize(
    ("cpu_seconds", "has_moved", "fraction"),
    [
        (EMPTY_SECONDS, False, 1),
        (BUSY_SECONDS, False, MIN_PERIOD_FRACTION),
        (EMPTY_SECONDS, True, MIN_PERIOD_FRACTION),
    ],
)
def test_thread_is_paced_by_cpu_time_and_transfers(
    cpu_seconds, has_moved, fraction, monkeypatch
):
    """Every poll also loses its core for a while, which must not make it busy."""
    clock, fractions, done = SimpleNamespace(cpu=0.0), [], threading.Event()

    def poll():
        clock.cpu += cpu_seconds
        time.sleep(1e-3)

    class RecordingPacer(PollPacer):
        def record_poll(self, *arguments, **options):
            super().record_poll(*arguments, **options)
            fractions.append(self.fraction)
            if len(fractions) == 5:
                done.set()

    monkeypatch.setattr(progress, "progress_function", lambda _: poll)
    monkeypatch.setattr(progress, "PollPacer", RecordingPacer)
    monkeypatch.setattr(
        progress, "time", SimpleNamespace(thread_time=lambda: clock.cpu)
    )
    thread = progress.ProgressThread(MPI.COMM_SELF.Dup(), lambda: None)
    thread.add_transfer("transfer", 1, lambda: has_moved)
    assert done.wait(60)
    thread.stop()
    assert fractions[4] == fraction


def test_the_slice_is_short_only_while_an_all_reduce_is_in_flight(monkeypatch):
    slices = queue.SimpleQueue()
    monkeypatch.setattr(progress, "set_time_slice", lambda **kind: slices.put(kind))
    comm = MPI.COMM_SELF.Dup()
    thread = progress.ProgressThread(comm, lambda: None, feeds_links=True)
    thread.poll_steadily(1e-3)
    thread.add_transfer("transfer", 1)
    assert slices.get(timeout=60) == {"is_short": True}
    thread.remove_transfer("transfer")
    assert slices.get(timeout=60) == {"is_short": False}
    thread.stop()

"""The contract `fair` at odd and even sizes, and the lock reservations behind it."""

import math

import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.pairwise import replicas
from dsgd_bench.exchanges.pairwise.matching_schedule import Match, MatchingSchedule
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.testing import CONTRACTS, Case, ContractError

ASYNCHRONOUS = [name for name, entry in ALGORITHMS.items() if not entry.synchronous]
LOCKING = ("adpsgd", "adpsgd-overlapped", "adpsgd-shared")


def reserve_after(monkeypatch, changes):
    monkeypatch.setattr(replicas, "OVERTAKING_CHANGES", changes)
    monkeypatch.setattr(replicas, "MATCHED_OVERTAKING_CHANGES", changes)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ASYNCHRONOUS)
def test_no_worker_starves(kind):
    for size in (2, 3, 4, 5):
        CONTRACTS["fair"].holds(Case(kind, size))


@pytest.mark.slow
@pytest.mark.parametrize("kind", LOCKING)
@pytest.mark.parametrize("partner", ["uniform", "matching"])
@pytest.mark.parametrize("graph", ["complete", "ring"])
def test_no_choice_of_partners_starves_a_worker(kind, partner, graph, monkeypatch):
    monkeypatch.setitem(ALGORITHMS[kind].checked_with, "partner", partner)
    monkeypatch.setitem(ALGORITHMS[kind].checked_with, "graph", graph)
    for size in (3, 5, 6, 7):
        CONTRACTS["fair"].holds(Case(kind, size))


@pytest.mark.parametrize("kind", ["adpsgd", "adpsgd-shared"])
def test_three_workers_are_fair_only_with_reservations(kind, monkeypatch):
    CONTRACTS["fair"].holds(Case(kind, 3))
    reserve_after(monkeypatch, math.inf)
    with pytest.raises(ContractError, match="the number of gradients"):
        CONTRACTS["fair"].holds(Case(kind, 3))


@pytest.mark.parametrize("kind", LOCKING)
def test_reserved_locks_lose_no_update(world, size, kind, monkeypatch):
    reserve_after(monkeypatch, 0)
    for seed in world.select_cases([1, 2, 3]):
        CONTRACTS["mean-preserving"].holds(Case(kind, size, seed, ranks=world))


@pytest.mark.parametrize("step", [0.001, 0.01, 1.0])
def test_a_worker_that_never_initiates_gives_way_for_part_of_a_step(step):
    def longest_pause(fabric):
        pauses = []
        with MatchingSchedule(fabric, [1], CheckpointState()) as schedule:
            for _ in range(100):
                started = fabric.now()
                schedule.draw().give_way(Match(0, 1, initiates=False))
                pauses.append(fabric.now() - started)
                fabric.pause(step)
        return max(pauses)

    assert 0 < World(1).run(longest_pause)[0] < step / 5

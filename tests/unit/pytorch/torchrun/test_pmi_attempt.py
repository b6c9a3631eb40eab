"""The rendezvous and the heartbeats of torchrun's ranks, over a dictionary."""

import os
import subprocess
import sys

import pytest

from dsgd_bench.errors import LaunchError
from dsgd_bench.pytorch.torchrun import attempt, placement
from dsgd_bench.pytorch.torchrun.attempt import Attempt
from dsgd_bench.pytorch.torchrun.placement import Placement


class Store(dict):
    set = dict.__setitem__

    def add(self, key, amount):
        self[key] = self.get(key, 0) + amount
        return self[key]


def create(store, rank, nodes=(0, 1), agent=None, detection=60):
    node_size = nodes.count(nodes[rank])
    place = Placement(rank, len(nodes), nodes[rank], node_size, 1, "", 600, agent)
    return Attempt(store, place._replace(detection_seconds=detection))


def form(ranks):
    """Let rank 0 join, while the others poll whenever it waits."""
    ranks[0].join(lambda _: [each._try_to_join() for each in ranks[1:]])
    assert all(each._try_to_join() for each in ranks[1:])
    return ranks


class Stop(Exception):  # noqa: N818
    pass


def stop(_):
    raise Stop


@pytest.mark.parametrize(
    ("nodes", "mapping"),
    [
        ((0, 0, 0), "(vector,(0,1,3))"),
        ((0, 0, 1, 1), "(vector,(0,2,2))"),
        ((0, 1, 2, 2, 3), "(vector,(0,2,1),(2,1,2),(3,1,1))"),
    ],
)
def test_the_mapping_lists_the_ranks_of_each_node(nodes, mapping):
    store = Store()
    ranks = form([create(store, rank, nodes) for rank in range(len(nodes))])
    assert {each.process_mapping() for each in ranks} == {mapping}


@pytest.mark.parametrize("earlier", ["formed", "failed", "unfinished"])
def test_an_attempt_sees_nothing_of_the_one_before(earlier):
    store = Store()
    old = [create(store, 0), create(store, 1)]
    if earlier == "formed":
        form(old)
    else:
        with pytest.raises(Stop):
            old[0].join(stop)
    old[0].set("address", "old")
    if earlier == "failed":
        old[0].fail("rank 0 has died")
    new = [create(store, 0), create(store, 1)]
    assert not new[1]._try_to_join()  # it restarts before rank 0 does
    form(new)
    old[0].fail("rank 0 has died late")
    new[0].set("port", "new")
    new[1].beat()
    assert (new[1].get("address"), new[1].get("port")) == (None, "new")


def test_the_first_failure_reaches_ranks_that_wait_to_join():
    store, nodes = Store(), (0, 1, 2)
    second = create(store, 1, nodes)

    def die(_):
        second._try_to_join()
        second.fail("rank 1 has died")
        second.fail("a consequence")

    with pytest.raises(LaunchError, match="rank 1 has died"):
        create(store, 0, nodes).join(die)


@pytest.mark.parametrize("state", ["beating", "finalized", "lost"])
@pytest.mark.parametrize(("seconds", "beats"), [(60, 60), (2, 8)])
def test_only_a_silent_node_counts_as_lost(state, seconds, beats, monkeypatch):
    assert create(Store(), 0, detection=seconds).beat_seconds == seconds / beats
    monkeypatch.setattr(attempt, "BEAT_SECONDS", 0.0)
    store = Store()
    first, second = form([create(store, r, detection=seconds) for r in range(2)])
    second.finalize(stop) if state == "finalized" else second.beat()
    for _ in range(beats):
        first.beat()
        if state == "beating":
            second.beat()
    if state == "lost":
        with pytest.raises(LaunchError, match="node of rank 1 has not responded"):
            first.beat()
    else:
        first.beat()


@pytest.mark.parametrize(
    ("alive", "error"), [(1, LaunchError), (2, Stop), (None, Stop)]
)
def test_a_rank_that_has_ended_on_this_node_is_not_awaited(alive, error, monkeypatch):
    monkeypatch.setattr(attempt, "PATIENCE_SECONDS", -1.0)
    monkeypatch.setattr(placement, "count_children", lambda _: alive)
    with pytest.raises(error):
        create(Store(), 0, (0, 0), agent=1).join(stop)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has /proc")
def test_children_that_have_ended_are_not_counted():
    before = placement.count_children(os.getpid()) or 0
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        assert placement.count_children(os.getpid()) == before + 1
        child.stdin.close()
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        assert placement.count_children(os.getpid()) == (before or None)


def test_the_rank_with_the_store_leaves_a_barrier_last():
    """Its exit would otherwise keep a slower rank in the barrier of MPI_Finalize."""
    store = Store()
    first, second = form([create(store, 0), create(store, 1)])
    first._place = first._place._replace(serves_store=True)
    key = f"{first._prefix}/barrier/1"
    store[key] = 1  # the second rank has arrived, and sleeps
    with pytest.raises(Stop):
        first.barrier(stop)
    store[key], first._barriers = 0, 0
    first.barrier(lambda _: second.barrier(stop))
    assert store[key] == 2

"""Wait-free replicas: the training thread never waits for the network."""

import numpy as np

from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.wait_free_replicas import WaitFreeReplicas
from dsgd_bench.fabric.virtual.fabric import VirtualFabric, World
from dsgd_bench.testing.harness import RankRecord, run_rank
from tests.support.replicas import GRADIENT_SECONDS, SLOW_NETWORK, no_update


def test_staleness_counts_changes_since_pull() -> None:
    """Rank 1 averages twice with rank 0 between the copy and the application."""

    def work(fabric: VirtualFabric) -> float:
        x = np.zeros(3)
        with WaitFreeReplicas(fabric, x, no_update, repair=no_update) as replicas:
            replicas.take_over()
            y = replicas.pull()
            if fabric.rank == 1:
                replicas.average_overlapped(0)
                replicas.average_overlapped(0)
            fabric.pause(1.0)
            replicas.hand_over(y)
            replicas.take_over()
        return fabric.ledger.changes

    assert World(2).run(work) == [2.0, 2.0]


def run_on_slow_network(kind: str, size: int = 3) -> list[RankRecord]:
    return World(size, SLOW_NETWORK).run(
        lambda fabric: run_rank(fabric, kind, steps=400, compute=GRADIENT_SECONDS)
    )


def test_training_thread_never_waits_for_network() -> None:
    for w in run_on_slow_network("adpsgd-waitfree"):
        assert w.column("waiting").sum() == 0.0
        assert w.column("transfer").sum() == 0.0
        # as fast as without communication: gradients run back to back
        np.testing.assert_allclose(w.column("duration"), GRADIENT_SECONDS, rtol=1e-9)
    assert w.column("overlapped").sum() > 0.0


def test_pulled_copy_lacks_at_most_last_gradient() -> None:
    """This holds even if the communication thread waits long for the replica's lock.

    Rank 1 locks the replica of rank 0 for several seconds, while rank 0 hands over a
    gradient of 1 every second. Both start at 0, and averaging adds nothing.
    """

    def work(fabric: VirtualFabric) -> list[float]:
        x, g = np.zeros(1), np.ones(1)
        read = []

        def step(x: Array, g: Array) -> None:
            x -= g

        def slowly() -> None:
            replicas.take_over()
            fabric.pause(2.5)

        with WaitFreeReplicas(fabric, x, step, repair=step) as replicas:
            if fabric.rank == 1:
                replicas.average_overlapped(0)
                return read
            with replicas.overlapped(slowly):
                for _ in range(12):
                    read.append(float(replicas.pull()[0]))
                    fabric.pause(1.0)
                    replicas.hand_over(g)
        return read

    read = World(2, SLOW_NETWORK).run(work)[0]
    assert read == [-float(k) for k in range(12)]

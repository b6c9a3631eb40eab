"""Model replicas in RMA windows: mass conservation, no torn reads, no deadlock.

The adversarial schedules are seeds of a simulated network that stretches every delay by
up to 4x and delivers every transfer in pieces. The models span several blocks.
"""

import inspect
import random
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

import numpy as np
import pytest

from dsgd_bench import graphs
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.arrays import Array
from dsgd_bench.arrays.rng import StepDraws
from dsgd_bench.exchanges.accelerated_replicas import AcceleratedReplicas
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.lock_free_replicas import LockFreeReplicas
from dsgd_bench.exchanges.quantized_replicas import QuantizedReplicas
from dsgd_bench.exchanges.replicas import Replicas
from dsgd_bench.exchanges.wait_free_replicas import WaitFreeReplicas
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import AdversarialNetwork, VirtualFabric, World
from dsgd_bench.fabric.virtual.network import Interconnect
from dsgd_bench.graphs import EXAMPLES
from dsgd_bench.spec.network import LinkSpec, NetworkSpec
from dsgd_bench.spec.trial import BudgetSpec, SlowdownSpec
from dsgd_bench.testing.harness import (
    GradientFunction,
    RankRecord,
    initial_model,
    quadratic_gradient,
    run_rank,
)
from tests.support.adversarial import adversarial_seeds
from tests.support.worlds import Ranks

ADVERSARIAL_NETWORK = AdversarialNetwork(
    latency=2e-6, bandwidth=2e7, jitter=3.0, pieces=2
)
"""An exchange takes about as long as a `MinimalWorker` gradient or a lock's backoff."""

RANK_COUNTS = (2, 3, 2, 3, 4, 2, 3, 2, 3, 5)


def algorithms_using(*classes: type[Any]) -> list[str]:
    """Return the algorithms whose module uses one of these replica classes."""
    return [
        name
        for name, algorithm in ALGORITHMS.items()
        if any(
            inspect.isclass(member) and member in classes
            for member in vars(inspect.getmodule(algorithm.steps)).values()
        )
    ]


LOCKED = algorithms_using(
    Replicas, WaitFreeReplicas, AcceleratedReplicas, QuantizedReplicas
)
AVERAGING = [*LOCKED, *algorithms_using(LockFreeReplicas)]

REPLICA_CLASSES = [Replicas, LockFreeReplicas]

UNDIRECTED = ("ring", "torus", "complete", "star", "bipartite-exponential")

FREQUENT_AVERAGING = {
    "adpsgd-waitfree": {"interval": 1e-5},
    "adpsgd-coded": {"theta": 1.0},
}
"""Settings with which an algorithm averages once per `MinimalWorker` gradient.

They also make the quantized residues often move by their full range.
"""


class MinimalWorker:
    """A minimal worker, so that many schedules run quickly."""

    serves = False
    epochs = 0.0
    lr = 0.1

    def __init__(self, fabric: Fabric, dimension: int, slope: GradientFunction) -> None:
        self.fabric, self.rank, self.size = fabric, fabric.rank, fabric.size
        self.workers = fabric.size
        self.optimizer, self.updating = self, fabric.ledger.updating
        self.state = CheckpointState()
        self.spent = np.zeros(dimension)
        self._slope = slope
        # NumPy's generator takes longer to create than the run takes
        self._random = random.Random(fabric.rank)
        self._steps = 0

    def gradient(self, x: Array, out: Array) -> float:
        self.fabric.pause(4e-5 * self._random.random())
        out[:] = self._slope(self.rank, self._steps, x)
        self._steps += 1
        self.spent += out
        return 0.0

    def update(self, x: Array, g: Array) -> None:
        self.descend(x, g)

    def descend(self, x: Array, g: Array, scale: float = 1.0) -> None:
        x -= scale * self.lr * g

    def neighbors(self, graph: str) -> "MinimalWorker":
        return self

    def draw(self) -> int:
        return (self.rank + self._random.randrange(1, self.size)) % self.size

    def walk(self, kind: str, x: Array, steps: int, **settings: Any) -> list[Array]:
        """Return the yielded models; the final model is left in `x`."""
        settings = {**FREQUENT_AVERAGING.get(kind, {}), **settings}
        walking = ALGORITHMS[kind].steps(x, self, **settings)
        models = [next(walking).copy() for _ in range(steps + 1)]
        walking.close()
        return models


def no_update(x: Array, g: Array) -> None:
    pass


def run_on_schedules(work: Callable[[VirtualFabric], Any], seeds: Iterable[int]) -> Any:
    """Yield the results of all ranks for each schedule."""
    for seed in seeds:
        yield (
            seed,
            World(RANK_COUNTS[seed % len(RANK_COUNTS)], ADVERSARIAL_NETWORK, seed).run(
                work
            ),
        )


# --- mass conservation


@adversarial_seeds
@pytest.mark.parametrize("kind", AVERAGING)
@pytest.mark.slow
def test_no_mass_is_lost_under_a_thousand_hostile_schedules(
    kind: str, small_blocks: int, seeds: range
) -> None:
    if kind in ("adpsgd", "adpsgd-overlapped"):  # both use the same replica class
        seeds = seeds[: len(seeds) // 2]

    def work(fabric: VirtualFabric) -> tuple[Array, Array]:
        x = initial_model(fabric.rank, small_blocks)
        worker = MinimalWorker(fabric, x.size, quadratic_gradient)
        worker.walk(kind, x, steps=2)
        return x, worker.spent

    for seed, ranks in run_on_schedules(work, seeds):
        starts = sum(initial_model(rank, small_blocks) for rank in range(len(ranks)))
        lost = starts - sum(x + 0.1 * spent for x, spent in ranks)
        # rounding error of a dozen averagings and gradients on models of order one
        assert np.abs(lost).max() < 1e-13, f"schedule {seed}"


# --- torn reads


@pytest.mark.parametrize("kind", LOCKED)
@pytest.mark.slow
def test_no_read_is_torn_under_hostile_schedules(kind: str, small_blocks: int) -> None:
    """All models and gradients are constant vectors, so an intact read is constant."""

    def work(fabric: VirtualFabric) -> list[Array]:
        x = np.full(small_blocks, float(fabric.rank))
        worker = MinimalWorker(fabric, x.size, lambda rank, step, x: 1.0 + rank + step)
        return [*worker.walk(kind, x, steps=3), x]

    for seed, ranks in run_on_schedules(work, range(100)):
        for walked in ranks:
            models = np.array(walked)
            assert (models == models[:, :1]).all(), f"schedule {seed}"


def test_mixed_reads_of_differences_happen_and_are_all_counted(
    small_blocks: int,
) -> None:
    """Rank 0 reads while rank 1 averages with it once; only a counted read is torn."""

    def work(fabric: VirtualFabric, delay: float) -> list[tuple[bool, bool]]:
        x = np.full(small_blocks, float(fabric.rank))
        reads = []
        with LockFreeReplicas(fabric, x, no_update) as replicas:
            if fabric.rank == 1:
                replicas.average_with(0)
            fabric.pause(delay)
            while fabric.rank == 0 and fabric.now() < 2e-4:
                before = fabric.ledger.counts["mixed_reads"]
                replicas.read(x)
                counted = fabric.ledger.counts["mixed_reads"] > before
                reads.append((bool((x != x[0]).any()), counted))
        return reads

    torn = 0
    for seed in range(50):
        world = World(2, ADVERSARIAL_NETWORK, seed)
        reads = world.run(partial(work, delay=seed * 1e-6))[0]
        assert all(counted for is_torn, counted in reads if is_torn)
        assert not all(counted for _, counted in reads)
        torn += sum(is_torn for is_torn, _ in reads)
    assert torn > 0  # otherwise these schedules would prove nothing


# --- both ends


@pytest.mark.parametrize("kind", REPLICA_CLASSES)
def test_both_ends_are_equal_right_after_an_exchange(
    world: Ranks, kind: type[Replicas]
) -> None:
    def work(fabric: Fabric) -> Array:
        x = initial_model(fabric.rank, 40_000)  # two blocks
        with kind(fabric, x, no_update) as replicas:
            if fabric.rank == 1:
                replicas.average_with(0)
        return x

    left, right = world.together(2, work)
    # with half differences, each end rounds separately
    rounding = 0.0 if kind is Replicas else 2e-16
    np.testing.assert_allclose(left, right, rtol=0, atol=rounding)
    mean = (initial_model(0, 40_000) + initial_model(1, 40_000)) / 2
    # one rounding of a number below one, two for half differences
    np.testing.assert_allclose(left, mean, rtol=0, atol=4e-16)


def test_two_differences_that_overlap_entirely_swap_the_models() -> None:
    """This is why `adpsgd-delta` does not guarantee consensus, as documented."""

    def work(fabric: Fabric) -> Array:
        x = np.full(3, float(fabric.rank))
        with LockFreeReplicas(fabric, x, no_update) as replicas:
            replicas.average_with(1 - fabric.rank)
        return x

    left, right = World(2).run(work)
    np.testing.assert_array_equal(left, np.ones(3))
    np.testing.assert_array_equal(right, np.zeros(3))


def test_differences_that_overlap_entirely_on_a_star_drive_it_apart() -> None:
    """The hub receives the sum of the updates from all of its leaves."""

    def work(fabric: Fabric) -> Array:
        x = np.full(3, 0.0 if fabric.rank else 4.0)
        with LockFreeReplicas(fabric, x, no_update) as replicas:
            replicas.average_with(0 if fabric.rank else 1)
        return x

    hub, first, *others = World(4).run(work)
    np.testing.assert_array_equal(hub, np.full(3, 4.0 - 4 * 2.0))
    np.testing.assert_array_equal(first, np.full(3, 2 * 2.0))
    np.testing.assert_array_equal(others, np.full((2, 3), 2.0))


# --- deadlock

SMALL_GRAPHS = [
    name
    for name in EXAMPLES
    if name != "random-regular:3" and not graphs.make(name, 4).directed
]
"""Graphs for two ranks and for four."""


@pytest.mark.parametrize("graph", SMALL_GRAPHS)
@pytest.mark.parametrize("kind", REPLICA_CLASSES)
@pytest.mark.slow
def test_many_exchanges_end_on_every_graph(
    world: Ranks, kind: type[Replicas], graph: str
) -> None:
    """No circular wait occurs, even on odd cycles and complete graphs."""
    size = 4 if world.kind == "virtual" else 2 * (world.max_ranks // 2)
    exchanges = 2000 // size
    neighbors = graphs.make(graph, size).neighbors

    def work(fabric: Fabric) -> tuple[int, Array, float]:
        x = initial_model(fabric.rank)
        replica, largest = np.empty_like(x), 1.0
        draws = StepDraws(5, "neighbor", fabric.rank)
        choice = neighbors[fabric.rank]
        with kind(fabric, x, no_update) as replicas:
            for k in range(exchanges):
                replicas.average_with(choice[int(draws[k] * len(choice))])
                replicas.read(replica)
                largest = max(largest, float(np.abs(replica).max()))
        return sum(fabric.ledger.exchanges.values()), x, largest

    results = world.together(size, work, jitter=1.0)
    assert [done for done, _, _ in results] == [exchanges] * size
    starts = sum(initial_model(rank) for rank in range(size))
    # Rounding error of a few thousand averagings, relative to the largest value
    # reached: overlapping half differences can double the distance between a star's hub
    # and a leaf (see `..._drive_it_apart` above).
    rounding = 1e-11 * max(largest for _, _, largest in results)
    ends = sum(x for _, x, _ in results)
    np.testing.assert_allclose(ends, starts, rtol=0, atol=rounding)


@pytest.mark.slow
@pytest.mark.parametrize("graph", ["ring", "bipartite-exponential"])
def test_a_hundred_thousand_exchanges_at_random_moments_end(graph: str) -> None:
    size = 8
    neighbors = graphs.make(graph, size).neighbors

    def work(fabric: Fabric) -> Array:
        x = initial_model(fabric.rank, 3)
        choice = neighbors[fabric.rank]
        draws, delays = (
            StepDraws(5, name, fabric.rank) for name in ("neighbor", "pause")
        )
        with Replicas(fabric, x, no_update) as replicas:
            for k in range(100_000 // size):
                fabric.pause(2e-5 * delays[k])
                replicas.average_with(choice[int(draws[k] * len(choice))])
        return x

    ends = World(size, AdversarialNetwork(jitter=1.0)).run(work)
    starts = sum(initial_model(rank, 3) for rank in range(size))
    # rounding error of a hundred thousand averagings of numbers below one
    np.testing.assert_allclose(sum(ends), starts, rtol=0, atol=1e-10)


@pytest.mark.parametrize("size", [2, 3, 4])
def test_every_rank_has_its_turn_where_exchanges_take_longer_than_gradients(
    size: int,
) -> None:
    """A rank that just released its own lock is always first to request it again."""
    dimension, exchange = 1000, 0.1  # seconds
    link = LinkSpec(latency=1e-4, overhead=1e-5, rate=64 * dimension / exchange)
    network = Interconnect(NetworkSpec(far=link, progress="thread"), size)

    def work(fabric: VirtualFabric) -> int:
        x, steps = np.zeros(dimension), 0
        neighbors = random.Random(fabric.rank)
        with Replicas(fabric, x, no_update) as replicas:
            while fabric.now() < 100 * exchange:
                hops = neighbors.randrange(1, size)
                with replicas.averaging((fabric.rank + hops) % size):
                    fabric.pause(exchange / 2)
                replicas.apply(x, out=x)
                steps += 1
        return steps

    steps = World(size, network, seed=1).run(work)
    assert min(steps) > sum(steps) / size / 2, steps


# --- staleness


@pytest.mark.parametrize("kind", REPLICA_CLASSES)
def test_staleness_counts_the_changes_between_reading_and_applying(
    kind: type[Replicas],
) -> None:
    """Rank 0 reads at 0 s and applies at 1 s; rank 1 averages with it three times."""

    def work(fabric: VirtualFabric) -> list[float]:
        x = np.zeros(3)
        staleness = []
        with kind(fabric, x, no_update) as replicas:
            for _ in range(2):
                replicas.read(x)
                if fabric.rank == 1:
                    for _ in range(3):
                        fabric.pause(0.1)
                        replicas.average_with(0)
                fabric.pause(1.0 - fabric.now() % 1.0)
                replicas.apply(x, out=x)
                staleness.append(fabric.ledger.changes)
                fabric.barrier()
        return staleness

    assert World(2).run(work) == [[3.0, 3.0], [3.0, 3.0]]


def test_staleness_of_a_gradient_handed_over_counts_changes_since_its_copy() -> None:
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


# --- age of the models averaged in


@pytest.mark.parametrize(
    "kind", [Replicas, LockFreeReplicas, WaitFreeReplicas, AcceleratedReplicas]
)
def test_a_neighbor_that_stands_still_ages_by_one_per_own_step(
    kind: type[Replicas],
) -> None:
    """Rank 1 applies one gradient and then none; rank 0 averages before each of its."""

    def work(fabric: VirtualFabric) -> list[float]:
        x, g, ages = np.zeros(3), np.ones(3), []
        options: dict[type[Replicas], dict[str, Any]] = {
            WaitFreeReplicas: {"repair": no_update},
            AcceleratedReplicas: {"kappa": 0.5, "alpha": 0.5},
        }

        def apply() -> None:
            if isinstance(replicas, WaitFreeReplicas):
                replicas.hand_over(g)
                replicas.take_over()
            else:
                replicas.apply(g, out=x)

        with kind(fabric, x, no_update, **options.get(kind, {})) as replicas:
            if fabric.rank == 1:
                apply()
            fabric.pause(1.0)
            while fabric.rank == 0 and len(ages) < 5:
                replicas.average_with(1)
                ages.append(fabric.ledger.age)
                fabric.ledger.age = np.nan
                apply()
        return ages

    # zero if the neighbor is ahead: local steps 0 to 4 against step 1 of rank 1
    assert World(2).run(work)[0] == [0.0, 0.0, 1.0, 2.0, 3.0]


@pytest.mark.parametrize("kind", AVERAGING)
def test_ages_are_in_the_trace_of_every_step_that_averaged(kind: str) -> None:
    """Rank 2 is 10x slower, so its partners average with increasingly old models.

    The wait-free form averages whenever it can, so only some of its steps lack an age.
    """

    def work(fabric: VirtualFabric) -> RankRecord:
        slow = SlowdownSpec("constant", ranks=(2,), factor=10.0)
        return run_rank(fabric, kind, budget=BudgetSpec(seconds=0.2), slowdown=slow)

    for rank, walked in enumerate(World(3).run(work)):
        ages = walked.column("age")
        if kind != "adpsgd-waitfree":
            assert not np.isnan(ages).any()
        if rank < 2:  # 0.2 s is 66 steps of 3 ms; the straggler takes 6 in that time
            assert 50 < np.nanmax(ages) < 66
        else:
            assert np.nanmax(ages) == 0.0


# --- blocking time of the training thread

SLOW_NETWORK = AdversarialNetwork(latency=1.0)
"""A control word takes one second on this network; a gradient takes 0.01 s."""

GRADIENT_SECONDS = 0.01


def run_on_slow_network(kind: str, size: int = 3) -> list[RankRecord]:
    return World(size, SLOW_NETWORK).run(
        lambda fabric: run_rank(fabric, kind, steps=400, compute=GRADIENT_SECONDS)
    )


def test_wait_free_computing_never_waits_for_the_network() -> None:
    for w in run_on_slow_network("adpsgd-waitfree"):
        assert w.column("waiting").sum() == 0.0
        assert w.column("transfer").sum() == 0.0
        # as fast as without communication: gradients run back to back
        np.testing.assert_allclose(w.column("duration"), GRADIENT_SECONDS, rtol=1e-9)
    assert w.column("overlapped").sum() > 0.0


def test_overlapped_computing_waits_for_its_exchange() -> None:
    w = World(2, SLOW_NETWORK).run(
        lambda fabric: run_rank(
            fabric, "adpsgd-overlapped", steps=3, compute=GRADIENT_SECONDS
        )
    )[0]
    # Lock, get, put and release take one second each and overlap the gradient. Exposed
    # time counts as waiting if it is spent on locks, and otherwise as transfer.
    exposed = w.column("waiting") + w.column("transfer")
    assert (exposed >= 4.0 - GRADIENT_SECONDS).all()
    assert (w.column("transfer") >= 3.0 - GRADIENT_SECONDS).all()
    assert (w.column("compute") + exposed <= w.column("duration")).all()


def test_inline_computing_moves_for_as_long_as_its_exchange() -> None:
    w = World(2, SLOW_NETWORK).run(
        lambda fabric: run_rank(fabric, "adpsgd", steps=3, compute=GRADIENT_SECONDS)
    )[0]
    # a get, a put and a release, a second each
    assert (w.column("transfer") >= 3.0).all()


def test_a_copy_lacks_at_most_the_gradient_that_was_handed_over_last() -> None:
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

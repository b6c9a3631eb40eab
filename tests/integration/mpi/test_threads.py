"""Conservation of updates under real threads, which the simulator does not run."""

import os
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import product
from unittest import mock

import numpy as np
import pytest
from mpi4py import MPI

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.exchanges.sums import sum_receiver
from dsgd_bench.fabric.mpi import allocation
from dsgd_bench.fabric.mpi.communicator import Communicator
from dsgd_bench.fabric.mpi.osc_rdma import SerializedWin
from dsgd_bench.spec.trial import OptimizerSpec
from dsgd_bench.testing.harness import final_global_model, run_rank, worker_records
from tests.support.communication.preemption import PACKAGE, preempted
from tests.support.gpu import mock_gpu
from tests.support.worlds import DEVICE_VARIABLE, MpiRanks

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.timeout(180)]

SIZE = MPI.COMM_WORLD.size
DIMENSION = 12

SERIALIZED = "small on several nodes, with the windows for osc/rdma"
HOST_PLACES = {"one node": "", "several nodes": "mpi"}
HOST_PLACES |= dict.fromkeys(["small on several nodes", SERIALIZED], "mpi")
PLACES = HOST_PLACES | {"staged": "stand-in:staged", "ipc": "stand-in:ipc"}
"""Locations of the models, with their values of `DEVICE_VARIABLE`."""

if os.environ.get("OMPI_MCA_osc") in ("rdma", "ucx"):  # noqa: SIM112
    del PLACES["one node"]  # only osc/sm has shared windows

EXCHANGES = [
    ("adpsgd", {}, "pairwise/staged_replicas"),
    ("adpsgd-overlapped", {}, "pairwise/replicas sixteen_bit/replicas"),
    (
        "adpsgd-shared",
        {},
        "pairwise/replicas pairwise/staged_replicas sixteen_bit/replicas",
    ),
    ("adpsgd-bipartite", {}, "pairwise/wait_free_replicas"),
    ("adpsgd-waitfree", {}, "pairwise/wait_free_replicas"),
    ("adpsgd-waitfree", {"accumulate": False}, "pairwise/wait_free_replicas"),
    ("allreduce-bucketed", {"buckets": 3}, "sixteen_bit/all_reduce"),
    ("allreduce-compressed", {"buckets": 3}, "collective/compressed_buckets"),
    ("dasgd", {}, "sums/sum_replicas sums/sum_receiver"),
    ("dpsgd", {}, "gossip/neighbor_exchange"),
    ("odsgd", {}, "servers/parameter_server"),
    ("odsgd", {"chunks": 3}, ""),
    ("odsgd-colocated", {}, ""),
    ("osgp", {}, "gossip/scheduled_inbox"),
    ("osgp", {"tau": 2, "graph": "ring"}, "gossip/scheduled_inbox"),
    ("osgp", {"split_first": True}, "gossip/overlapped_push_sum"),
    ("powersgd", {"buckets": 3}, "collective/low_rank_buckets"),
    ("ssp", {"slack": 1}, "servers/gated_server"),
    ("swift", {}, "gossip/latest_mailbox"),
]
"""Algorithms and settings, with the exchanges that they run on helper threads."""

IN_CI = ("allreduce-bucketed",)


@contextmanager
def placed(place):
    """Let new fabrics treat small models like large ones in this `place`."""
    with ExitStack() as stack:
        enter = stack.enter_context
        enter(mock.patch.dict(os.environ, {DEVICE_VARIABLE: PLACES[place]}))
        enter(mock.patch("dsgd_bench.fabric.mpi.window.MIN_REQUEST_BYTES", 0))
        if not place.startswith("small"):
            enter(mock.patch.object(sum_receiver, "CHUNK_UNIT", 3))
        if place == SERIALIZED:
            allocate = allocation.allocate
            serialized = lambda *arguments: SerializedWin(allocate(*arguments))  # noqa: E731
            enter(mock.patch.object(allocation, "allocate", serialized))
        if place not in HOST_PLACES:
            enter(mock_gpu.installed())
        if place not in ("one node", "ipc"):
            alone = lambda self, _: frozenset({self.rank})  # noqa: E731
            enter(mock.patch.object(Communicator, "_shared_memory_ranks", alone))
        yield


def train(kind, settings):
    """Take steps without compute time, in which worker k adds 1 to element k.

    Every sum of updates is then exact in 16 bits. SWIFT gets equal elements instead.
    """
    algorithm = ALGORITHMS[kind]
    workers = SIZE - ("center" in algorithm.traits)
    updates = np.ones((SIZE, DIMENSION)) if kind == "swift" else np.eye(SIZE, DIMENSION)
    steps = 6 if algorithm.synchronous else 120 if kind == "dasgd" else 24

    def work(fabric):
        return run_rank(
            fabric,
            kind,
            start=np.zeros(DIMENSION),
            slope=lambda rank, *_: -updates[rank],
            settings={**algorithm.checked_with, **settings},
            optimizer=OptimizerSpec(lr=float(workers)),
            steps=steps,
            compute=0.0,
        )

    return MpiRanks().together(SIZE, work)


def check_conservation(kind, settings, records):
    algorithm = ALGORITHMS[kind]
    total = -sum(record.gradient_sum for record in worker_records(records))
    assert total.any()
    if algorithm.synchronous:  # some of them compress, but none depends on timing
        pairs = zip(records, train(kind, settings), strict=True)
        comparisons = [(ours.final, undisturbed.final) for ours, undisturbed in pairs]
    elif "eventually-identical" in algorithm.traits:
        comparisons = [(record.final, total) for record in records]
    elif "mean-preserving" in algorithm.traits:
        comparisons = [(final_global_model(records), total)]
    elif "push-sum" in algorithm.traits:
        mass = sum(record.state.arrays["mass"] for record in records)
        comparisons = [(mass / SIZE, [*total, 1.0])]
    else:  # a mailbox drops outdated models, but never mixes the parts of two
        comparisons = [(record.final, record.final[0]) for record in records]
    for actual, expected in comparisons:
        np.testing.assert_allclose(actual, expected, rtol=0, atol=1e-9)


@pytest.mark.parametrize(
    ("kind", "settings", "exchanges"),
    [
        pytest.param(*row, id=row[0], marks=[pytest.mark.ci] * (row[0] in IN_CI))
        for row in EXCHANGES
    ],
)
def test_no_update_is_lost(kind, settings, exchanges):
    formats, threaded = [{}], set()
    if ALGORITHMS[kind].sixteen_bit:
        formats += [{"communication_dtype": name} for name in ("bfloat16", "float16")]
    for place, wire in product(PLACES, formats):
        if place.startswith("small") and (wire or kind != "dasgd"):
            continue  # these places only test DASGD's float32 sums in a single chunk
        print(place, wire)  # shown after a failure
        with placed(place):
            with preempted() as files:
                records = train(kind, settings | wire)
            check_conservation(kind, settings | wire, records)
        threaded |= files
    threaded = set().union(*MPI.COMM_WORLD.allgather(threaded))
    assert {f"exchanges/{name}.py" for name in exchanges.split()} <= threaded


def test_every_exchange_with_a_helper_thread_is_listed():
    folder = PACKAGE / "exchanges"
    starting = {
        str(path.relative_to(folder).with_suffix(""))
        for path in folder.rglob("*.py")
        if re.search(r"\.(begin|during)\(", path.read_text(encoding="utf-8"))
    }
    listed = {name for *_, names in EXCHANGES for name in names.split()}
    # these start a thread that runs only code of other files
    assert starting - listed == {
        "communication_thread",
        "connections",
        "gossip/scheduled_push_sum",
    }


@pytest.mark.ci
@pytest.mark.parametrize(
    "place", [x for x in ("one node", "several nodes", SERIALIZED) if x in PLACES]
)
def test_threads_get_their_own_results_of_atomic_operations(place):
    threads, rounds = 3, 40

    def work(fabric):
        counters, locks = fabric.words(threads), fabric.words(threads)
        target = (fabric.rank + 1) % fabric.size

        def count(index):
            step, seen = 1000**index, []
            for old in range(0, rounds * step, step):
                seen += [
                    counters.read(target, index) - old,
                    counters.add(step, target, index) - old,
                    locks.compare_and_swap(old, old + step, target, index) - old,
                ]
            return seen

        with preempted(), ThreadPoolExecutor(threads) as pool:
            errors = list(pool.map(count, range(threads)))
        fabric.barrier()
        counters.free()
        locks.free()
        return errors

    with placed(place):
        assert not np.any(MpiRanks().together(SIZE, work))

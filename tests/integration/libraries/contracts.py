"""Rank program: the contracts of the named algorithms, with all data sent through MPI.

Rank 0 prints the path of the library, the name of a window, and each contract.
"""

import faulthandler
import os
import signal
import sys
import time

import numpy as np
from mpi4py import MPI

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.arrays import SgdRule
from dsgd_bench.exchanges.sums.sum_receiver import CHUNK_UNIT
from dsgd_bench.exchanges.sums.sum_replicas import SumReplicas
from dsgd_bench.fabric.mpi.fabric import MpiFabric
from dsgd_bench.fabric.mpi.helper_thread import HelperThread
from dsgd_bench.host import environment
from dsgd_bench.testing.case import Case
from dsgd_bench.testing.contracts import CONTRACTS
from tests.support.worlds import DEVICE_VARIABLE, MpiRanks

WORLD = MPI.COMM_WORLD


def show(line: str) -> None:
    if WORLD.rank == 0:
        print(line, flush=True)


def check_waiting_for_own_word() -> None:
    """A rank that polls only its own word lets the others change it."""
    fabric = MpiFabric(WORLD)
    words = fabric.words(1)
    show(f"library: {environment.libmpi_path()}\nwindow: {words._win.name}")
    show(f"hosts: {len(set(fabric.nodes()))}")
    if fabric.rank:
        words.add(1, 0, 0)
    else:
        while (seen := words.compare_and_swap(0, 0, 0, 0)) < fabric.size - 1:
            words.rest(0, 0, seen, 0.01)
    fabric.barrier()
    words.free()
    fabric.close()


def check_overlapping_accumulates(rounds: int = 100) -> None:
    """Two threads accumulate into every rank, and flush only afterwards."""
    fabric, ones, whole = MpiFabric(WORLD), np.ones(4), slice(0, 4)
    vectors, helper = fabric.vectors(ones.size, ones), HelperThread()

    def accumulate() -> None:
        for _ in range(rounds):
            for rank in range(fabric.size):
                vectors.accumulate(ones, rank, whole)
            for rank in range(fabric.size):
                vectors.flush(rank)

    helper.start(accumulate)
    accumulate()
    helper.join()
    helper.close()
    fabric.barrier()
    vectors.sync()
    np.testing.assert_array_equal(vectors.local, 2 * rounds * fabric.size)
    vectors.free()
    fabric.close()


def check_sums_are_conserved(steps: int = 200) -> None:
    """DASGD's threads exchange sums of several chunks, at different speeds."""
    fabric = MpiFabric(WORLD)
    x, g = np.zeros((2, 4 * CHUNK_UNIT + 5))
    g[:] = np.arange(g.size) * 1000**fabric.rank
    with SumReplicas(fabric, x, in_place=True) as replicas:
        for _ in range(steps):
            replicas.step(g, None, SgdRule(lr=-1.0, momentum=0.0))
            replicas.spread()
            fabric.pause(1e-3 * fabric.rank)
    weights = sum(1000**rank for rank in range(fabric.size))
    np.testing.assert_array_equal(x, np.arange(x.size) * steps * weights)
    fabric.close()


def check_contracts(kind: str) -> None:
    for name, contract in CONTRACTS.items():
        applies = contract.means_something(WORLD.size, "mpi")
        if applies and not (contract.alone or contract.lacks(ALGORITHMS[kind])):
            started = time.monotonic()
            contract.holds(Case(kind, WORLD.size, ranks=MpiRanks()))
            show(f"holds: {kind} {name} ({time.monotonic() - started:.1f} s)")


if __name__ == "__main__":
    faulthandler.register(signal.SIGTERM, chain=True)  # shows where a rank hangs
    os.environ[DEVICE_VARIABLE] = "mpi"
    check_waiting_for_own_word()
    check_overlapping_accumulates()
    check_sums_are_conserved()
    for algorithm in sys.argv[1:]:
        check_contracts(algorithm)

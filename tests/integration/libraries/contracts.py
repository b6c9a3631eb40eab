"""Rank program: the contracts of the named algorithms, with all data sent through MPI.

Rank 0 prints the path of the library, the name of a window, and each contract.
"""

import faulthandler
import os
import signal
import sys
import time

from mpi4py import MPI

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.fabric.mpi.fabric import MpiFabric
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
    for algorithm in sys.argv[1:]:
        check_contracts(algorithm)

"""Test of asynchronous (passive-target) RMA progress on a busy target.

The test covers windows from ``MPI_Win_allocate``, which the fabric uses, and from
``MPI_Win_create``, which many other programs use. It runs first with a target that only
computes, and then with the progress thread that trials start when necessary.
"""

from functools import partial
from typing import TYPE_CHECKING

import numpy as np

from dsgd_bench.fabric import preflight
from dsgd_bench.fabric.base import VectorWindow, WordWindow
from dsgd_bench.spec.machine_profile import (
    ALLOCATED,
    CREATED,
    NEEDS_PROGRESS,
    NO_PROGRESS,
    PASSIVE,
    ProgressClass,
    ProgressMeasurement,
    ProgressTable,
)
from dsgd_bench.tools.probe.operations import VECTOR_OPERATIONS, WORD_OPERATIONS

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

FlavorTimes = dict[str, dict[str, float]]
"""Window flavor -> operation -> seconds."""

LENGTH = 2 * preflight.TEST_ELEMENTS
"""Vector length, chosen to transfer as many bytes as the preflight of a run."""

PROGRESS_ADVICE = {
    "mpich": "set MPIR_CVAR_ASYNC_PROGRESS=1, which keeps a core busy per rank",
    "cray": "set MPICH_ASYNC_PROGRESS=1, which keeps a core busy per rank",
    "intel": "call MPI periodically, because I_MPI_ASYNC_PROGRESS does not cover RMA",
    "openmpi": "call MPI periodically, because Open MPI has no progress thread",
}
"""Advice by MPI library family for programs that have no progress thread."""

DEFAULT_ADVICE = "see your MPI library's manual on asynchronous progress"


def time_operations(pair: "MpiFabric") -> FlavorTimes:
    """Time every RMA operation on a computing target, per window flavor; collective.

    Both ranks return the same result.
    """
    from dsgd_bench.fabric.mpi.raw_averaging import create_user_memory_window
    from dsgd_bench.fabric.mpi.window import (
        MpiVectorWindow,
        MpiWordWindow,
        allocate_window,
    )

    seconds = {}
    for flavor, create_window in {
        ALLOCATED: allocate_window,
        CREATED: create_user_memory_window,
    }.items():
        vectors = MpiVectorWindow(pair, LENGTH, np.dtype(np.float32), create_window)
        words = MpiWordWindow(pair, 2, create_window)
        operations = _bind_operations(vectors, words)
        seconds[flavor] = preflight.time_against_busy_target(
            pair, operations, origin=0, target=1
        )
        vectors.free()
        words.free()
    return seconds


def _bind_operations(
    vectors: VectorWindow, words: WordWindow
) -> preflight.RmaOperations:
    x = np.zeros(LENGTH, np.float32)

    def flushed(name: str) -> None:
        VECTOR_OPERATIONS[name](vectors, x, 1)
        vectors.flush(1)

    return {
        **{name: partial(flushed, name) for name in VECTOR_OPERATIONS},
        **{
            name: partial(operation, words, 1)
            for name, operation in WORD_OPERATIONS.items()
        },
    }


def classify_operations(
    without_thread: FlavorTimes, with_thread: FlavorTimes
) -> dict[str, dict[str, ProgressMeasurement]]:
    """Classify each operation by its times without and with the progress thread."""
    return {
        flavor: {
            name: ProgressMeasurement(before, after, _classify(before, after))
            for name, before, after in (
                (name, before, with_thread[flavor][name])
                for name, before in operations.items()
            )
        }
        for flavor, operations in without_thread.items()
    }


def _classify(without_thread: float, with_thread: float) -> ProgressClass:
    if not preflight.blocked_on_target(without_thread):
        return PASSIVE
    return NO_PROGRESS if preflight.blocked_on_target(with_thread) else NEEDS_PROGRESS


def suggest_remedies(busy: ProgressTable, family: str) -> tuple[str, ...]:
    """Return advice for the operations that wait for the target; empty if none do.

    Parameters
    ----------
    busy : ProgressTable
        Results of the progress test.
    family : str
        Family of the MPI library, one of `mpi_bugs.VERSION_PATTERNS`.
    """
    advice = []
    for pair, flavors in busy.items():
        allocated, created = flavors[ALLOCATED], flavors[CREATED]
        if names := _names_with_verdict(allocated, NEEDS_PROGRESS):
            advice.append(
                f"{pair}: {_format_names(names)} need a progress thread: trials start "
                'one automatically (progress = "auto" in the machine file); in other '
                f"programs, {PROGRESS_ADVICE.get(family, DEFAULT_ADVICE)}"
            )
        if names := _names_with_verdict(allocated, NO_PROGRESS):
            advice.append(
                f"{pair}: {_format_names(names)} wait for the target even with a "
                "progress thread: use another MPI library or a network with RDMA, or "
                "algorithms that do not use RMA"
            )
        waiting = _names_with_verdict(created, NEEDS_PROGRESS, NO_PROGRESS)
        if names := [name for name in waiting if allocated[name].verdict == PASSIVE]:
            advice.append(
                f"{pair}: {_format_names(names)} wait only in MPI_Win_create windows: "
                "allocate windows with MPI_Win_allocate, as this suite does"
            )
    return tuple(advice)


def _names_with_verdict(
    operations: dict[str, ProgressMeasurement], *verdicts: ProgressClass
) -> list[str]:
    return [name for name, timing in operations.items() if timing.verdict in verdicts]


def _format_names(names: list[str]) -> str:
    is_complete = len(names) == len(VECTOR_OPERATIONS) + len(WORD_OPERATIONS)
    return "all operations" if is_complete else ", ".join(names)

"""Preflight test for asynchronous (passive-target) RMA progress.

The MPI standard does not guarantee progress while the target rank computes. If an RMA
operation blocks on its target, an asynchronous algorithm waits for the straggler after
all, which invalidates the comparison. Every run therefore starts by timing put, get,
accumulate and fetch-and-op against a target that makes no MPI calls, both within a node
and, if possible, between nodes. If an operation blocks, the run starts the progress
thread and measures again. The result is stored in the trace.

All operations are first timed in one busy phase. Unless all are fast, each gets phases
of its own, because the operations that follow a blocked one complete quickly.
"""

from collections.abc import Callable
from typing import Literal, TypeAlias

import numpy as np
from msgspec import Struct
from msgspec.structs import replace

from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.base import Fabric, VectorWindow, WordWindow
from dsgd_bench.fabric.data_check import check_transfers

BUSY_SECONDS = 0.06
"""Time for which the target computes while an operation is timed."""

HEAD_START_SECONDS = 0.005
"""Delay before the origin starts, so that the target is already computing."""

BUSY_PHASES = 2
"""Busy phases per operation. The fastest counts, since blocking delays all of them."""

FAST_FRACTION = 0.1
"""Share of `BUSY_SECONDS` within which an operation needs no second measurement."""

THREAD_ATTEMPTS = 3
"""Attempts with the progress thread before concluding that operations block. A lack of
progress shows in every attempt, whereas a thread is only sometimes scheduled late."""

TEST_ELEMENTS = 1024
"""Number of 8-byte elements in the test vector."""

PROGRESS_MODES = ("auto", "thread", "none")

PASSIVE: Literal["passive"] = "passive"
WITH_THREAD: Literal["with-thread"] = "with-thread"
WAITS: Literal["waits"] = "waits"
"""Verdicts: RMA progresses unaided, only with the progress thread, or not at all."""


class OperationProgress(Struct, frozen=True, omit_defaults=True):
    """The result of timing one RMA operation against a busy target.

    Attributes
    ----------
    seconds : float
        Duration of the fastest attempt.
    verdict : str
        `PASSIVE`, `WITH_THREAD` or `WAITS`.
    seconds_without_thread : float or None
        Duration before the progress thread was started. None, and omitted from traces,
        unless the thread was started because of this test.
    """

    seconds: float
    verdict: Literal["passive", "with-thread", "waits"]
    seconds_without_thread: float | None = None


class PairProgress(Struct, frozen=True):
    """The preflight results for one pair of ranks.

    Attributes
    ----------
    origin, target : int
        The rank that issues the operations, and the rank that computes.
    operations : dict of str to OperationProgress
        Results for put, get, accumulate and fetch-and-op.
    """

    origin: int
    target: int
    operations: dict[str, OperationProgress]

    @property
    def waits(self) -> bool:
        """Whether any operation waited for its target."""
        return any(result.verdict == WAITS for result in self.operations.values())


class PreflightResult(Struct, frozen=True, omit_defaults=True, kw_only=True):
    """The preflight result, identical on all ranks and stored in the trace as JSON.

    Attributes
    ----------
    thread : bool
        Whether the progress thread runs all the time, and not only during all-reduces.
    busy_s : float or None
        Seconds of the shortest busy phase; None, and omitted, if nothing was measured.
    pairs : dict of str to PairProgress
        Keyed by ``same_node`` or ``other_node``. Empty for one rank or a simulation.
    trial : str
        The earlier trial of the same run, on the same cores and hosts, whose result is
        reused. Empty, and omitted, if this trial took the measurement.
    """

    thread: bool
    busy_s: float | None = None
    pairs: dict[str, PairProgress]
    trial: str = ""


RmaOperations: TypeAlias = dict[str, Callable[[], object]]
"""Blocking RMA operations by name."""


def preflight(fabric: Fabric, mode: str = "auto") -> PreflightResult:
    """Test RMA's data and progress, and start a progress thread if needed; collective.

    Parameters
    ----------
    mode : str
        When to start the progress thread: ``"thread"`` always, ``"auto"`` if an
        operation blocks, ``"none"`` never.

    Returns
    -------
    PreflightResult
        Identical on all ranks.

    Raises
    ------
    ConfigError
        If `mode` is unknown.
    FabricError
        If RMA delivers wrong data.
    """
    if mode not in PROGRESS_MODES:
        raise ConfigError(
            f"machine.progress is '{mode}': choose one of {', '.join(PROGRESS_MODES)}"
        )
    pairs = {} if fabric.kind == "virtual" else _select_pairs(fabric.nodes())
    if not pairs:
        return PreflightResult(thread=False, pairs={})
    check_transfers(fabric)
    if mode == "thread":
        fabric.start_progress()
    results = {name: _measure_pair(fabric, *pair) for name, pair in pairs.items()}
    waits = any(pair.waits for pair in results.values())
    if waits and mode == "auto" and not fabric.progress_running:
        fabric.start_progress()
        for _ in range(THREAD_ATTEMPTS):
            with_thread = {
                name: _measure_pair(fabric, *pair) for name, pair in pairs.items()
            }
            if not any(pair.waits for pair in with_thread.values()):
                break
        results = {
            name: _combine_results(results[name], with_thread[name]) for name in results
        }
    return PreflightResult(
        thread=fabric.progress_running, busy_s=BUSY_SECONDS, pairs=results
    )


def _select_pairs(nodes: list[str]) -> dict[str, tuple[int, int]]:
    """Pair rank 0 with the first other rank on its node and the first remote rank."""
    pairs: dict[str, tuple[int, int]] = {}
    for rank in range(1, len(nodes)):
        same_node = nodes[rank] == nodes[0]
        pairs.setdefault("same_node" if same_node else "other_node", (0, rank))
    return pairs


def _combine_results(before: PairProgress, after: PairProgress) -> PairProgress:
    """Combine the results from before and after starting the progress thread."""
    operations = {}
    for name, result in after.operations.items():
        without_thread = before.operations[name]
        fixed_by_thread = result.verdict == PASSIVE and without_thread.verdict == WAITS
        operations[name] = OperationProgress(
            result.seconds,
            WITH_THREAD if fixed_by_thread else result.verdict,
            without_thread.seconds,
        )
    return replace(after, operations=operations)


def _rma_operations(
    window: VectorWindow, words: WordWindow, target: int
) -> RmaOperations:
    part = slice(0, TEST_ELEMENTS)
    buffer = np.zeros(TEST_ELEMENTS)

    def run_and_flush(operation: Callable[..., None], *arguments: object) -> None:
        operation(*arguments)
        window.flush(target)

    return {
        "put": lambda: run_and_flush(window.put, buffer, target, part),
        "get": lambda: run_and_flush(window.get, target, part, buffer),
        "accumulate": lambda: run_and_flush(window.accumulate, buffer, target, part),
        "fetch_and_op": lambda: words.read(target, 0),
    }


def _measure_pair(fabric: Fabric, origin: int, target: int) -> PairProgress:
    """Time every operation against a busy target; the result is equal on all ranks."""
    window, words = fabric.vectors(TEST_ELEMENTS, np.zeros(1)), fabric.words(1)
    calls = _rma_operations(window, words, target)
    measured = _time_in_one_phase(fabric, calls, origin, target)
    if max(measured.values()) > FAST_FRACTION * BUSY_SECONDS:
        measured = time_against_busy_target(fabric, calls, origin, target)
    window.free()
    words.free()
    operations = {
        name: OperationProgress(
            seconds, WAITS if blocked_on_target(seconds) else PASSIVE
        )
        for name, seconds in measured.items()
    }
    return PairProgress(origin, target, operations)


def _time_in_one_phase(
    fabric: Fabric, operations: RmaOperations, origin: int, target: int
) -> dict[str, float]:
    """Time all operations in turn, in the middle of one long busy phase; collective."""
    seconds = {}
    if fabric.rank == origin:
        for operation in operations.values():  # this only sets up the connection
            operation()
    fabric.barrier()
    if fabric.rank == target:
        _keep_busy(fabric, 2 * BUSY_SECONDS)
    elif fabric.rank == origin:
        fabric.pause(BUSY_SECONDS)  # either rank may leave the barrier late
        for name, operation in operations.items():
            started = fabric.now()
            operation()
            seconds[name] = fabric.now() - started
    measured: dict[str, float] = fabric.gather(seconds)[origin]
    return measured


def blocked_on_target(seconds: float) -> bool:
    """Return whether a duration shows that an operation blocked on its busy target."""
    return seconds > BUSY_SECONDS / 2


def time_against_busy_target(
    fabric: Fabric, operations: RmaOperations, origin: int, target: int
) -> dict[str, float]:
    """Time every operation against a busy target; collective.

    Parameters
    ----------
    operations : dict
        Blocking operations by name, which `origin` performs on `target`.
    origin, target : int
        The rank that issues the operations, and the rank that computes.

    Returns
    -------
    dict
        Shortest duration of each operation in seconds; identical on all ranks.
    """
    seconds: dict[str, list[float]] = {}
    for name, operation in operations.items():
        for phase in range(BUSY_PHASES + 1):
            fabric.barrier()
            elapsed = 0.0
            if fabric.rank == target and phase:
                _keep_busy(fabric, BUSY_SECONDS)
            elif fabric.rank == origin:
                fabric.pause(HEAD_START_SECONDS)
                started = fabric.now()
                operation()
                elapsed = fabric.now() - started
            if phase:  # phase 0 only sets up the connection
                seconds.setdefault(name, []).append(elapsed)
    fabric.barrier()
    measured = fabric.gather(seconds)[origin]
    return {name: min(times) for name, times in measured.items()}


def _keep_busy(fabric: Fabric, seconds: float) -> None:
    """Keep the CPU busy without calling MPI, like a gradient computation."""
    matrix = np.eye(96)
    end = fabric.now() + seconds
    while fabric.now() < end:
        matrix @ matrix

"""The MPI job of a training script: its ranks, its meetings and its end."""

import atexit
import ctypes
import multiprocessing
import os
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache, partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, NamedTuple

from dsgd_bench.errors import DsgdError, LaunchError, LoopError
from dsgd_bench.io import printing
from dsgd_bench.pytorch.job import user_loop
from dsgd_bench.pytorch.job.calls import (
    BlockWatch,
    Call,
    check_same_call,
    describe_call,
    encode_call,
)
from dsgd_bench.pytorch.job.failure import FailureNotices, PeerError, PeerInterrupt
from dsgd_bench.pytorch.torchrun import placement
from dsgd_bench.study.ranks.rank_process import MESSAGE_PREFIX

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

RANKS_VARIABLE = "DSGD_BENCH_LOOP_RANKS"
"""Passes the rank, the number of ranks and the local rank to loader processes."""

PATIENCE_SECONDS = 15.0
"""Time for which a rank waits in a collective call before it reports the call."""

EXIT_RESTART = 75
"""Status of a rank that torchrun should restart: ``EX_TEMPFAIL`` of sysexits.h."""

INNER_LOAD_HINT = (
    f"{MESSAGE_PREFIX}if this is the state of a DistributedOptimizer, wrap the "
    "optimizer first, and load the state into the wrapper"
)
"""Added to PyTorch's error for such a state, which no hook sees before the wrapping."""

Contribution = tuple[int, str, Any]
"""A rank, its call, and its value."""


class OpenBlock(NamedTuple):
    """What the job needs to know of a `DistributedOptimizer` block.

    Attributes
    ----------
    exchange : callable
        Gathers a value from the ranks that have not left the block.
    fail : callable
        Ends the block after an exception.
    ranks_per_worker, has_server : int, bool
        How the block divides the ranks.
    """

    exchange: Callable[[Contribution], list[Contribution]]
    fail: Callable[[BaseException], None]
    ranks_per_worker: int
    has_server: bool
    algorithm: str
    watch: BlockWatch

    def check_beside(self, other: "OpenBlock") -> None:
        """Raise `LoopError` if the two blocks could wait for each other unnoticed."""
        if self.has_server or other.has_server:
            raise LoopError(
                "a DistributedOptimizer block is nested with one that has a parameter "
                "server, which can serve only one: use algorithms without a server"
            )
        if self.ranks_per_worker != other.ranks_per_worker:
            raise LoopError(
                "nested DistributedOptimizer blocks differ in ranks_per_worker: use "
                "the same value in all"
            )


class _Job:
    """The state of this rank that outlives a block; the constructor is collective."""

    def __init__(self) -> None:
        _serve_store_if_needed()
        self.fabric = world = user_loop.connect()
        self.nodes = nodes = world.nodes()
        self.local_rank = nodes[: world.rank].count(nodes[world.rank])
        self.notices = FailureNotices(world) if world.size > 1 else None
        self.open_blocks: list[OpenBlock] = []
        self.wait_checks: list[Callable[[], None]] = []
        self.overdue: tuple[float, str] | None = None
        self._is_polling = False
        if world.size > 1:
            from dsgd_bench.fabric.mpi import interrupts

            os.environ[RANKS_VARIABLE] = f"{world.rank} {world.size} {self.local_rank}"
            interrupts.install(self.poll)
            self._print_traceback, sys.excepthook = sys.excepthook, self._report
            atexit.register(self._end)

    def poll(self) -> None:
        if self._is_polling or self.notices is None or self.fabric.broken:
            return
        if self.overdue and time.monotonic() > self.overdue[0]:
            warn_once(self.overdue[1])
        self._is_polling = True
        try:
            self.notices.check()
            for check in self.wait_checks:
                check()
        finally:
            self._is_polling = False

    def _fail(self, error: BaseException) -> None:
        for block in reversed(self.open_blocks.copy()):
            block.fail(error)
        abort_at_exit(error)

    def _report(
        self, kind: type[BaseException], error: BaseException, at: TracebackType | None
    ) -> None:
        self._fail(error)
        if isinstance(error, PeerError | PeerInterrupt):
            return
        if isinstance(error, DsgdError):
            printing.print_stderr(f"{MESSAGE_PREFIX}{error}")
        else:
            if isinstance(error, KeyError) and error.args == ("param_groups",):
                error.add_note(INNER_LOAD_HINT)
            self._print_traceback(kind, error, at)

    def _end(self) -> None:
        """Answer ranks that would wait for this one, and abort a failed job."""
        world = self.fabric
        if world.is_finalized or self.notices is None:
            return
        if self.open_blocks and not world.broken:
            error = LoopError(
                f"rank {world.rank} ended without calling finish(), so its model is "
                "not the average: call it on all ranks, before saving the model"
            )
            self._report(LoopError, error, None)
        if not world.broken:
            with suppress(PeerError, PeerInterrupt):
                if any(call != Call.END for call, _ in world.gather((Call.END, None))):
                    self.notices.fail(None)
        if world.broken:
            self.notices.abort_when_all_have_ended()


def _serve_store_if_needed() -> None:
    if not placement.is_active() or user_loop.started_processes() == 1:
        return
    if (place := placement.Placement.read()).serves_store:
        from dsgd_bench.pytorch.job import torchrun_store  # it loads PyTorch

        torchrun_store.serve_store(place)


@cache
def _job() -> _Job:
    if _parent_ranks() is not None:
        raise LaunchError(
            "a child process of a rank cannot communicate: use DistributedOptimizer in "
            "the script's main process"
        )
    try:
        return _Job()
    except DsgdError as error:
        sys.excepthook = partial(_report_in_one_line, error, sys.excepthook)
        raise


def _report_in_one_line(
    expected: DsgdError, print_traceback: Callable[..., object], *exception: Any
) -> None:
    if exception[1] is expected:
        printing.print_stderr(f"{MESSAGE_PREFIX}{expected}")
    else:
        print_traceback(*exception)


def _parent_ranks() -> list[int] | None:
    """Return what a rank's child, such as a loader process, knows without MPI."""
    is_starting = getattr(multiprocessing.current_process(), "_inheriting", False)
    if multiprocessing.parent_process() is None and not is_starting:
        return None
    if placement.agent_pid() is not None:  # as with torchrun --run-path
        return None
    if RANKS_VARIABLE in os.environ:
        return [int(word) for word in os.environ[RANKS_VARIABLE].split()]
    if user_loop.is_alone():
        return None
    raise LaunchError(
        "get_rank() is first called in a child process, such as a DataLoader worker: "
        "call it once in the main process before. If the ranks themselves are forked, "
        "as by notebook_launcher, start them with mpiexec, srun or torchrun instead"
    )


def _ranks() -> list[int]:
    if (inherited := _parent_ranks()) is not None:
        return inherited
    job = _job()
    return [job.fabric.rank, job.fabric.size, job.local_rank]


def get_rank() -> int:
    """Return this process's rank; all ranks must make their first such call."""
    return _ranks()[0]


def get_world_size() -> int:
    """Return the number of ranks, which is 1 without a launcher."""
    return _ranks()[1]


def get_local_rank() -> int:
    """Return this process's index among the ranks of its node, to select a GPU."""
    return _ranks()[2]


def known_rank() -> int:
    """Return this process's rank without communicating; 0 before the ranks connect."""
    return int(os.environ.get(RANKS_VARIABLE, "0").split()[0])


def node_sizes() -> list[int]:
    """Return the number of ranks on each node."""
    return list(Counter(_job().nodes).values())


def connect() -> "MpiFabric":
    """Return the fabric of all ranks; the first call is collective."""
    return _job().fabric


def open_blocks() -> list[OpenBlock]:
    """Return the list of the blocks that have started and not ended, innermost last."""
    return _job().open_blocks


def wait_checks() -> list[Callable[[], None]]:
    """Return the list of the functions that run in every wait, and may end it."""
    return _job().wait_checks


def check_peers() -> None:
    """Raise if this or another rank has failed."""
    job = _job()
    if job.fabric.broken:
        raise LoopError(
            "this job cannot train again after an exception in a "
            "DistributedOptimizer block: restart it"
        )
    job.poll()


def abort_at_exit(error: BaseException, *keep: object) -> None:
    """End the job because of `error`; see `FailureNotices.fail`."""
    if (notices := _job().notices) is not None:
        notices.fail(error, *keep)


@cache
def restart_after_exit() -> None:
    """Let the script run to its end, but give the process the status `EXIT_RESTART`.

    An exit handler of Python cannot set the status without skipping the rest of the
    shutdown, such as the flush of open files. One of the C library runs after it.
    """
    library = ctypes.CDLL(None)
    library["__cxa_atexit"](library["_exit"], ctypes.c_void_p(EXIT_RESTART), None)


@cache
def warn_once(message: str) -> None:
    """Print a warning that no filter can turn into an exception on a single rank."""
    printing.print_stderr(f"{MESSAGE_PREFIX}warning: {message}")


@contextmanager
def reported_if_overdue(call: str) -> Iterator[None]:
    """Warn if this rank waits long for the others, which may never make the `call`."""
    job = _job()
    job.overdue = (
        time.monotonic() + PATIENCE_SECONDS,
        f"rank {job.fabric.rank} {call} and has waited {PATIENCE_SECONDS:.0f} s for "
        "other ranks: they may be slow, or lack this collective call",
    )
    try:
        yield
    finally:
        job.overdue = None


def meet(call: str, value: object = None) -> list[Any]:
    """Return all ranks' values; raise `LoopError` if one makes another `call`."""
    world = connect()
    check_peers()
    with reported_if_overdue(call):
        calls, values = zip(*world.gather((call, value)), strict=True)
    try:
        check_same_call(dict(enumerate(calls)), world.rank)
    except LoopError as error:
        abort_at_exit(error)
        raise
    return list(values)


def meet_worker(
    watch: BlockWatch, call: Call, number: float = 0.0, *, flag: bool = False
) -> tuple[float, bool]:
    """Return the mean `number` of a worker's ranks, and whether any has set `flag`.

    All open blocks meet through the outermost, so that no rank waits in another block.

    Raises
    ------
    LoopError
        If a rank makes another call, or makes it in another block than that of `watch`.
    """
    watches = [block.watch for block in open_blocks()]
    own = encode_call(call, watches.index(watch))
    with reported_if_overdue(call):
        met = watches[0].exchange(2 * own + flag, number)
    leader = connect().rank // len(met) * len(met)
    calls = (describe_call(int(code) // 2) for code, _ in met)
    check_same_call(dict(enumerate(calls, leader)), leader, in_worker=True)
    return float(sum(x for _, x in met)) / len(met), any(code % 2 for code, _ in met)

"""The end of an MPI job in which a rank's training script has failed.

The rank tells the others, which then raise too instead of waiting for it forever. Every
script can run its own handlers. The job is aborted when all scripts have ended, or
after the grace period, since ``MPI_Finalize`` would wait for unfinished exchanges.
"""

import threading
import time
from typing import TYPE_CHECKING

from dsgd_bench.errors import LoopError
from dsgd_bench.io import printing
from dsgd_bench.study.ranks.rank_process import EXIT_FAILED, MESSAGE_PREFIX

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

GRACE_SECONDS = 60.0
"""Time in which the scripts may handle an exception before the job is aborted."""

NOTICE_SECONDS = 2.0
"""Time for which a rank goes on after it hears of a failure. It may be about to finish
the same collective, or to raise the same exception."""

EXIT_POLL_SECONDS = 0.05

FAILED, INTERRUPTED, ENDED = range(3)


class PeerError(LoopError):
    """Another rank has failed, and has reported why."""


class PeerInterrupt(KeyboardInterrupt):
    """Another rank was interrupted."""


class FailureNotices:
    """Spreads the news of a failure among all ranks; the constructor is collective."""

    def __init__(self, world: "MpiFabric") -> None:
        self._world, self._channel = world, world.notifications()
        self._first: tuple[int, int, float] | None = None
        self._ended = {world.rank}
        self._cause = ""
        self._kept: list[object] = []

    def _receive(self) -> None:
        while (notice := self._channel.receive(0.0)) is not None:
            rank, kind = notice
            if kind == ENDED:
                self._ended.add(rank)
            elif self._first is None:
                self._first = rank, kind, time.monotonic()

    def check(self) -> None:
        """Raise `PeerError` or `PeerInterrupt` if another rank has failed."""
        self._receive()
        if self._first is None or time.monotonic() < self._first[2] + NOTICE_SECONDS:
            return
        rank, kind, _ = self._first
        error_type = PeerInterrupt if kind == INTERRUPTED else PeerError
        error = error_type(f"rank {rank} has failed, so training cannot continue")
        self.fail(error)
        raise error

    def fail(self, error: BaseException | None, *keep: object) -> None:
        """Start the grace period; None stands for another rank's error.

        The error's frames and the objects in `keep` stay alive until the abort, because
        they hold the buffers of pending transfers, and their finalizers communicate.
        """
        world = self._world
        self._kept += [error, *keep]
        if world.broken:
            return
        world.broken = True
        timer = threading.Timer(GRACE_SECONDS, self._abort_late)
        timer.daemon = True
        timer.start()
        if error is None or isinstance(error, PeerError | PeerInterrupt):
            return
        self._cause = f"rank {world.rank} raised {type(error).__name__}"
        kind = INTERRUPTED if isinstance(error, KeyboardInterrupt) else FAILED
        for rank in range(world.size):
            if rank != world.rank:
                self._channel.send(kind, rank)

    def abort_when_all_have_ended(self) -> None:
        """Wait for the other ranks' scripts, after which rank 0 aborts the job."""
        world = self._world
        self._report()
        printing.flush()
        if world.rank:
            self._channel.send(ENDED, 0)
        while world.rank or len(self._ended) < world.size:
            self._receive()
            time.sleep(EXIT_POLL_SECONDS)
        world.abort(EXIT_FAILED)

    def _report(self) -> None:
        if cause := self._cause:
            self._cause = ""
            printing.print_stderr(f"{MESSAGE_PREFIX}{cause}, so all ranks are stopped")

    def _abort_late(self) -> None:
        self._report()
        printing.print_stderr(
            f"{MESSAGE_PREFIX}not all ranks ended within {GRACE_SECONDS:.0f} s of the "
            "failure"
        )
        self._world.abort(EXIT_FAILED)

"""The meeting of a script's ranks, through the store of its process group.

Unlike a collective, a store cannot pair a message with the script's own communication,
and a wait for a rank that never offers can time out.
"""

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from functools import cached_property
from itertools import count

from torch import distributed

from dsgd_bench.errors import ConfigError
from dsgd_bench.host import environment
from dsgd_bench.pytorch import internals

CHUNK_BYTES = 2**22
"""Size of the parts of a message; a store rejects values of over 8 MiB."""

LATE_SECONDS = 15
"""The time for which rank 0 waits for the others, after it has saved the job."""

ARRIVALS, DECISION = "dsgd_offer/arrivals", "dsgd_offer/decision"


class Meeting:
    """The processes of the script, even before they have joined a group."""

    def __init__(self) -> None:
        if _has_group():
            self.rank, self.size = distributed.get_rank(), distributed.get_world_size()
        elif size := environment.read_integer("WORLD_SIZE", os.environ):
            self.rank = environment.read_integer("RANK", os.environ) or 0
            self.size = size
        else:
            self.rank = environment.launcher_rank() or 0
            self.size = environment.launcher_world_size() or 1

    @cached_property
    def store(self) -> distributed.Store:
        """The store of the group or of the launcher; raises if there is neither."""
        if _has_group():
            return internals.default_store()
        return next(distributed.rendezvous("env://", timeout=timedelta(minutes=2)))[0]

    def exchange(
        self, topic: str, message: bytes, seconds: float, *, to_all: bool = False
    ) -> list[bytes]:
        """Return the messages of all ranks on rank 0 or on all; else only the own."""
        try:
            if self.size > 1 and (self.rank or to_all):
                starts = range(0, len(message) + CHUNK_BYTES, CHUNK_BYTES)
                for number, start in enumerate(starts):  # the last part is empty
                    key = f"dsgd_offer/{topic}/{self.rank}/{number}"
                    self.store.set(key, message[start : start + CHUNK_BYTES])
            senders = range(self.size) if to_all or not self.rank else [self.rank]
            return [
                message if rank == self.rank else self._receive(topic, rank, seconds)
                for rank in senders
            ]
        except (RuntimeError, ValueError):
            raise ConfigError(
                "the offer needs the data of all ranks, but some do not answer: call "
                "offer() on every rank, after init_process_group"
            ) from None

    def convene(self) -> str:
        """Wait for all ranks; return why they cannot work together, or else ``""``."""
        if self.size == 1:
            return ""
        try:
            self.store.add(ARRIVALS, 1)
            if self.rank:
                self.store.wait([DECISION], timedelta(days=1))  # rank 0 is saving
                return str(self.store.get(DECISION).decode())
        except (RuntimeError, ValueError):
            return "offer() was called before init_process_group"
        end, obstacle = time.monotonic() + LATE_SECONDS, ""
        while not obstacle and (arrived := self.store.add(ARRIVALS, 0)) < self.size:
            time.sleep(0.05)
            if time.monotonic() > end:
                obstacle = f"only {arrived} of {self.size} ranks have called offer()"
        self.store.set(DECISION, obstacle)
        return obstacle

    def dismiss(self) -> None:
        """Release the ranks that wait in `convene` for a rank 0 that has failed."""
        if not self.rank and (_has_group() or "store" in vars(self)):
            self.store.set(DECISION, "the job was not saved")

    def _receive(self, topic: str, rank: int, seconds: float) -> bytes:
        parts = []
        for number in count():
            key = f"dsgd_offer/{topic}/{rank}/{number}"
            self.store.wait([key], timedelta(seconds=seconds))
            parts.append(self.store.get(key))
            if not parts[-1]:
                break
        return b"".join(parts)


@contextmanager
def without_process_group() -> Iterator[None]:
    """Hide the script's group, as in a trial; closing it could end a waiting rank."""
    if not _has_group():
        yield
        return
    group, distributed.GroupMember.WORLD = distributed.GroupMember.WORLD, None
    try:
        yield
    finally:
        distributed.GroupMember.WORLD = group


def leave_process_group() -> None:
    """Destroy the script's group, if it has one."""
    if _has_group():
        distributed.destroy_process_group()


def _has_group() -> bool:
    return bool(distributed.is_available() and distributed.is_initialized())

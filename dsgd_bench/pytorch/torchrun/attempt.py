"""The ranks of one attempt of a torchrun job: their rendezvous, keys and heartbeats.

The store keeps the keys of earlier attempts, and the nodes' restart counts can differ.
Rank 0 therefore draws a random prefix for each attempt, and every rank registers a
random name under it. A rank has joined once rank 0 lists that name among the members.
"""

import json
import os
import time
from collections.abc import Callable
from contextlib import suppress
from itertools import groupby

from dsgd_bench.errors import LaunchError
from dsgd_bench.io import printing
from dsgd_bench.pytorch.torchrun import placement
from dsgd_bench.pytorch.torchrun.placement import Placement
from dsgd_bench.pytorch.torchrun.store import StoreClient

BEAT_SECONDS, MIN_MISSED_BEATS = 1.0, 8
"""Heartbeats are more frequent if the detection time would have fewer of them."""

PATIENCE_SECONDS = 15.0
"""Time for which a rank waits for the others to join before it looks for the cause."""

FINALIZED = "finalized"
"""The last heartbeat of a rank."""


class Attempt:
    """One rank's view of its attempt; methods raise `LaunchError` once it has failed.

    Attributes
    ----------
    nodes : list of int
        The node of each rank, after `join`.
    beat_seconds : float
        The interval between heartbeats.
    """

    def __init__(self, store: StoreClient, place: Placement) -> None:
        self._store, self._place = store, place
        self._name, self._prefix = os.urandom(8).hex(), ""
        self._members: list[str] = []
        self._barriers = self._beats = self._missed = 0
        self._next_beat, self._watched_beat = 0.0, ""
        self.nodes: list[int] = []
        # Counting its own heartbeats, a server that was suspended blames nobody.
        self._max_missed = max(MIN_MISSED_BEATS, place.detection_seconds)
        self.beat_seconds = BEAT_SECONDS * place.detection_seconds / self._max_missed

    @property
    def job_name(self) -> str:
        """The name of the MPI job, after `join`.

        MPICH derives the name of its shared memory from it, so two jobs of one name on
        a node would receive each other's messages.
        """
        return f"torchrun-{self._prefix}"

    def set(self, key: str, value: str) -> None:
        """Store a value, which the other ranks can read after the next `barrier`."""
        self._store.set(f"{self._prefix}/{key}", value)

    def get(self, key: str) -> str | None:
        """Return a key's value, or None."""
        return self._store.get(f"{self._prefix}/{key}")

    def join(self, pause: Callable[[float], None]) -> None:
        """Wait for all ranks; `pause` sleeps, and is told how long this has waited."""
        place, started, has_warned = self._place, time.monotonic(), False
        if place.rank == 0:
            self._store.set("attempt", self._name)
        while not self._try_to_join():
            waited = time.monotonic() - started
            if waited > place.join_seconds:
                raise LaunchError(
                    f"{self._absent()} has not joined the MPI job within "
                    f"{place.join_seconds} s: see its output, or allow more time with "
                    f"{placement.JOIN_VARIABLE}"
                )
            if waited > PATIENCE_SECONDS:
                self._check_node()
                if not has_warned and place.rank % place.node_size == 0:
                    printing.print_stderr(
                        f"dsgd-bench: warning: rank {place.rank} has waited "
                        f"{waited:.0f} s for {self._absent()} to join the MPI job"
                    )
                has_warned = True
            pause(waited)

    def _try_to_join(self) -> bool:
        place, own = self._place, f"{self._name} {self._place.node}"
        prefix = self._store.get("attempt")
        if prefix is not None and prefix != self._prefix:
            is_over = any(self._store.get(f"{prefix}/{k}") for k in ("all", "failure"))
            self._prefix = "" if is_over else prefix
            if self._prefix:
                self.set(f"rank/{place.rank}", own)
        if not self._prefix:
            return False
        while place.rank == 0 and (member := self.get(f"rank/{len(self._members)}")):
            self._members.append(member)
            if len(self._members) == place.size:
                self.set("all", json.dumps(self._members))
        self._check_failure()
        members = json.loads(self.get("all") or "[]")
        if own not in members:
            if members:  # they include this rank's predecessor, which has died
                self._prefix = ""
            return False
        self.nodes = [int(member.split()[1]) for member in members]
        return True

    def _absent(self) -> str:
        ranks = range(self._place.size if self._prefix else 0)
        return f"rank {next((r for r in ranks if not self.get(f'rank/{r}')), 0)}"

    def _check_node(self) -> None:
        """Notice a rank that has ended with status 0, which torchrun accepts."""
        place = self._place
        if place.agent is None or time.monotonic() < self._next_beat:
            return
        self._next_beat = time.monotonic() + BEAT_SECONDS
        if (placement.count_children(place.agent) or place.node_size) < place.node_size:
            raise LaunchError(
                f"a rank on the node of rank {place.rank} has ended before it joined "
                "the MPI job: call get_rank(), init_process_group() or "
                "DistributedOptimizer on all ranks"
            )

    def process_mapping(self) -> str:
        """Return the ranks' nodes as blocks of (first node, nodes, ranks per node)."""
        counts = [len(list(ranks)) for _, ranks in groupby(self.nodes)]
        blocks, first = [], 0
        for count, run in groupby(counts):
            nodes = len(list(run))
            blocks.append(f"({first},{nodes},{count})")
            first += nodes
        return f"(vector,{','.join(blocks)})"

    def barrier(self, pause: Callable[[float], None]) -> None:
        """Wait until all ranks have called this as often.

        The rank that has the store leaves last, because it may exit without `finalize`
        after the barrier of ``MPI_Finalize``.
        """
        self._barriers += 1
        place, key = self._place, f"{self._prefix}/barrier/{self._barriers}"
        self._store.add(key, 1)
        self._await_count(key, place.size, pause)
        if place.serves_store:
            self._await_count(f"{key}/left", place.size - 1, pause)
            return
        with suppress(OSError):  # the store may end before it answers
            self._store.add(f"{key}/left", 1)

    def _await_count(
        self, key: str, count: int, pause: Callable[[float], None]
    ) -> None:
        started = time.monotonic()
        while self._store.add(key, 0) < count:
            pause(time.monotonic() - started)
            self.beat()

    def beat(self) -> None:
        """If it is due, send a heartbeat and check that the job is intact."""
        if time.monotonic() < self._next_beat:
            return
        self._next_beat = time.monotonic() + self.beat_seconds
        self._beats += 1
        self.set(f"beat/{self._place.rank}", str(self._beats))
        self._check_failure()
        watched = (self._place.rank + 1) % self._place.size
        beat = self.get(f"beat/{watched}") or ""
        self._missed = (
            self._missed + 1 if FINALIZED != beat == self._watched_beat else 0
        )
        self._watched_beat = beat
        if self._missed >= self._max_missed:
            raise LaunchError(
                f"the node of rank {watched} has not responded for "
                f"{self._place.detection_seconds} s"
            )

    def _check_failure(self) -> None:
        if failure := self.get("failure"):
            raise LaunchError(failure)

    def fail(self, reason: str) -> None:
        """Tell the other ranks that the attempt has failed, unless they know it."""
        if self._prefix and self._store.add(f"{self._prefix}/failures", 1) == 1:
            self.set("failure", reason)
            self.get("failure")

    def finalize(self, pause: Callable[[float], None]) -> None:
        """Say that no heartbeat will follow; the rank that has the store ends last."""
        place, key = self._place, f"{self._prefix}/finalized"
        if place.serves_store:
            self._await_count(key, place.size - 1, pause)
        self.set(f"beat/{place.rank}", FINALIZED)
        self._store.add(key, 1)

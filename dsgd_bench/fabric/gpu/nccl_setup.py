"""Selection of NCCL or MPI for the collectives on GPU vectors, with a self-test.

A rank that stays away from NCCL's set-up blocks all others. The ranks therefore agree
over MPI before they enter it, and again on its outcome.

The self-test checks the result of each collective, and all-reduces vectors of many
sizes, so that NCCL connects its algorithms before timing starts. The all-to-all
is connected only for algorithms that need it, and a failure there fails the trial. NCCL
accepts ranks that share a GPU if their ``NCCL_HOSTID`` differs or, from version 2.30,
with ``NCCL_MULTI_RANK_GPU_ENABLE=1``. That suits tests but not measurements.

A job of several trials builds one communicator for each set of ranks, when a trial
first needs it. A set-up that has failed is not tried again, since it may take minutes.
"""

import threading
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Literal, cast

import numpy as np

from dsgd_bench import arrays
from dsgd_bench.arrays import cuda
from dsgd_bench.arrays.cuda import Gpu
from dsgd_bench.errors import ConfigError, FabricError
from dsgd_bench.fabric.gpu import nccl_library
from dsgd_bench.fabric.gpu.nccl_collectives import (
    CONNECTION_KEY,
    USE_MPI_HINT,
    Completion,
    NcclCollectives,
    NcclConnection,
    start_in_thread,
    wait_for_collective,
    wait_until,
)
from dsgd_bench.fabric.gpu.nccl_library import NcclCommunicator, library_name
from dsgd_bench.fabric.mpi import job_cache

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

CollectivesSetting = Literal["auto", "nccl", "mpi", "none"]

DEFAULT_TIMEOUT_SECONDS = 600.0
"""Timeout where none is given, as by default in a user's training loop."""

TEST_BLOCK_ELEMENTS = 64
"""Number of elements per rank in each collective of the self-test."""

MAX_WARM_UP_BYTES = 256 * 2**20
"""Largest all-reduce of the self-test. A whole model can take minutes on slow links."""

AGREEMENT_TIMEOUT_FACTOR = 3
"""Timeouts for which a rank waits for the others' outcome. A rank that passes at once
must outlast those that use up one timeout on construction and one on the self-test."""

FAILURE_KEY = "NCCL failure"
"""Name of the reason for a fallback to MPI in the job's cache."""

VOTE_INTERVAL_SECONDS = 0.01
"""Shortest time between two exchanges of the ranks' status during the self-test."""


@dataclass(frozen=True)
class CollectivesLibrary:
    """The library that runs the collectives on GPU vectors.

    Attributes
    ----------
    library : str
        ``"nccl"``, ``"mpi"``, or ``"none"`` if no such collective is expected.
    why : str
        Short reason for the choice.
    version, network : str
        NCCL's version, and the network that it chose between nodes; empty for MPI.
    """

    library: str
    why: str
    version: str = ""
    network: str = ""


MPI_REQUESTED = CollectivesLibrary("mpi", "requested")


def choose_collectives(
    fabric: "MpiFabric",
    gpu: Gpu,
    requested: CollectivesSetting,
    timeout: float | None,
    model_bytes: int = 0,
) -> tuple[CollectivesLibrary, NcclCollectives | None]:
    """Return the chosen library, and NCCL's collectives if it is NCCL; collective.

    NCCL is prepared for all-reduces of up to `model_bytes`.

    Raises
    ------
    ConfigError
        If NCCL is requested and does not work.
    FabricError
        If a rank stops responding during NCCL's set-up.
    """
    if requested == "none":
        return CollectivesLibrary(requested, "the algorithm needs none"), None
    if requested == "mpi":
        return MPI_REQUESTED, None
    if requested == "auto" and fabric.size == 1:
        return CollectivesLibrary("mpi", "a single rank does not communicate"), None
    timeout = timeout or DEFAULT_TIMEOUT_SECONDS
    outcome = _reuse_or_connect(fabric, gpu, timeout, model_bytes)
    if isinstance(outcome, NcclConnection):
        why = "requested" if requested == "nccl" else f"{library_name()} works"
        networks = ", ".join(sorted(set(fabric.gather(nccl_library.network()))))
        choice = CollectivesLibrary("nccl", why, nccl_library.version(), networks)
        return choice, NcclCollectives(fabric, outcome, timeout)
    if requested == "nccl":
        raise ConfigError(
            f"gpu.collectives is 'nccl', but {outcome}: fix this, or use 'auto' to "
            "fall back to MPI (in the machine file, or as the argument collectives of "
            "DistributedOptimizer)"
        )
    return CollectivesLibrary("mpi", outcome), None


def _reuse_or_connect(
    fabric: "MpiFabric", gpu: Gpu, timeout: float, model_bytes: int
) -> NcclConnection | str:
    """Return a tested communicator on all ranks, or else the failure; collective."""
    test_bytes = min(model_bytes, MAX_WARM_UP_BYTES)
    kept: NcclConnection | None = job_cache.take(fabric, CONNECTION_KEY)
    # A rank's GPU follows from its place among the ranks of a trial.
    if kept and not all(fabric.gather(kept.gpu.identifier == gpu.identifier)):
        kept.comm.destroy()
        kept = None
    if kept and kept.tested_bytes >= test_bytes:
        return kept
    outcome: NcclConnection | str = (
        job_cache.take(fabric, FAILURE_KEY)
        or _find_obstacle(fabric, gpu)
        or _connect(fabric, gpu, timeout, test_bytes, kept)
    )
    if isinstance(outcome, str):
        job_cache.put(fabric, FAILURE_KEY, outcome)
    return outcome


def _first_failure(fabric: "MpiFabric", failure: str) -> str:
    """Return the lowest rank's failure; empty if no rank failed. Collective."""
    failures = fabric.gather((fabric.job_rank, failure))
    if len({text for _, text in failures}) == 1:
        return failure
    return next(f"on rank {rank}, {text}" for rank, text in failures if text)


def _find_obstacle(fabric: "MpiFabric", gpu: Gpu) -> str:
    """Return why the ranks cannot try NCCL; empty if they can. Collective."""
    host = fabric.nodes()[fabric.rank], nccl_library.host_id()
    places = fabric.gather((host, gpu.identifier))
    sharing = places.count(places[fabric.rank])
    obstacle = nccl_library.load_error()
    if not obstacle and sharing > 1 and not nccl_library.allows_shared_gpus():
        obstacle = (
            f"{sharing} ranks share a GPU, and {library_name()} needs one GPU per rank"
        )
    return _first_failure(fabric, obstacle)


def _connect(
    fabric: "MpiFabric",
    gpu: Gpu,
    timeout: float,
    test_bytes: int,
    kept: NcclConnection | None,
) -> NcclConnection | str:
    """Test a new communicator, or the `kept` one with larger vectors; collective."""
    votes = _StatusVotes(fabric)
    with nccl_library.capture_log():
        unique_id, failure = b"", ""
        try:
            if not (fabric.rank or kept):
                unique_id = nccl_library.create_unique_id()
        except Exception as error:  # noqa: BLE001 (the other ranks would wait)
            failure = f"{library_name()} cannot start ({nccl_library.explain(error)})"
        if failure := _first_failure(fabric, failure):
            return failure
        unique_id = fabric.gather(unique_id)[0]
        self_test = _SelfTest(fabric, gpu, unique_id, test_bytes, kept)
        comm = None
        try:
            failure = self_test.run(timeout, votes.has_failure)
            votes.conclude(AGREEMENT_TIMEOUT_FACTOR * timeout, failed=bool(failure))
            failure = _first_failure(fabric, failure)
            comm = None if failure else self_test.comm
        finally:
            if comm is None:
                self_test.abort()
    if comm is None:
        return failure
    return NcclConnection(comm, self_test.stream, gpu, test_bytes)


class _StatusVotes:
    """Repeated non-blocking counts of the ranks that are testing or have failed.

    NCCL does not tell a rank that a peer has failed, so without these it would wait for
    the whole timeout. All ranks stop after the same vote: the first that counts a
    failure, or no rank that is still testing.
    """

    def __init__(self, fabric: "MpiFabric") -> None:
        self._fabric = fabric
        self._status, self._counts = np.array([1, 0]), np.zeros(2, int)
        self._sent = self._status.copy()
        self._vote_done: Completion | None = None
        self._next_vote = 0.0
        self._decided = False

    def has_failure(self) -> bool:
        """Return whether a rank is known to have failed, without waiting."""
        return self._poll() and bool(self._counts[1])

    def conclude(self, seconds: float, *, failed: bool) -> None:
        """Announce this rank's outcome, and wait for the deciding vote."""
        self._status[:] = 0, failed
        try:
            wait_until(self._fabric, self._poll, seconds)
        except TimeoutError:
            self._fabric.broken = True
            raise FabricError(
                f"rank {self._fabric.job_rank} waited {seconds:g} s for a rank that "
                f"stopped responding during {library_name()}'s set-up: check the other "
                f"ranks, or {USE_MPI_HINT}"
            ) from None

    def _poll(self) -> bool:
        if self._decided:
            return True
        if self._vote_done is None and self._fabric.now() >= self._next_vote:
            self._sent[:] = self._status
            vote = self._fabric.comm.Iallreduce(self._sent, self._counts)
            self._vote_done = vote.Test
        if self._vote_done is not None and self._vote_done():
            self._vote_done = None
            self._next_vote = self._fabric.now() + VOTE_INTERVAL_SECONDS
            testing, failed = self._counts
            self._decided = bool(failed or not testing)
        return self._decided


class _SelfTest:
    """Construction of a communicator, and a call of each collective but all-to-all.

    NCCL chooses an all-reduce algorithm by size, and connects it at its first use. So
    that this is not timed, the test all-reduces `test_bytes`, half of that, and so on.
    As in training, the timeout applies to each collective.

    Attributes
    ----------
    comm : NcclCommunicator or None
        The communicator, as soon as it exists; that of `kept` is not built again.
    """

    def __init__(
        self,
        fabric: "MpiFabric",
        gpu: Gpu,
        unique_id: bytes,
        test_bytes: int,
        kept: NcclConnection | None,
    ) -> None:
        self._fabric, self._gpu, self._unique_id = fabric, gpu, unique_id
        self.comm = kept.comm if kept else None
        self.stream = kept.stream if kept else cuda.SideStream()
        self._aborted, self._lock = False, threading.Lock()
        ranks = np.arange(fabric.size, dtype=np.float32)
        self._ranks = np.repeat(ranks, TEST_BLOCK_ELEMENTS)
        self._vectors = [
            gpu.put(np.full_like(self._ranks, fabric.rank)) for _ in range(4)
        ]
        length = test_bytes // ranks.itemsize
        self._zeros = np.zeros_like(self._vectors[0], shape=length)
        self._completions: list[Completion] = []
        gpu.finish()

    def run(self, timeout: float, peer_failed: Callable[[], bool]) -> str:
        """Return why NCCL does not work on this rank; empty if it found no fault."""
        fabric, queued = self._fabric, start_in_thread(self._gpu, self._enqueue)
        try:
            wait_until(fabric, lambda: queued.done() or peer_failed(), timeout)
            if not queued.done():
                return ""
            queued.result()
            for done in self._completions:
                if not self._wait(done, timeout, peer_failed):
                    return ""
            if not self._is_correct():
                return f"{library_name()}'s self-test returned a wrong result"
        except Exception as error:  # noqa: BLE001 (the other ranks would wait)
            return f"{library_name()}'s set-up failed ({nccl_library.explain(error)})"
        return ""

    def _wait(self, done: Completion, timeout: float, peer_failed: Completion) -> bool:
        """Wait for a collective or for a peer's failure; return whether it is done."""
        fabric, comm = self._fabric, cast(NcclCommunicator, self.comm)
        wait_for_collective(fabric, comm, lambda: done() or peer_failed(), timeout)
        return done()

    def abort(self) -> None:
        """Abort the communicator now, or as soon as its construction returns."""
        with self._lock:
            self._aborted = True
            if self.comm is not None:
                self.comm.abort()

    def _enqueue(self) -> None:
        summed, reduced, broadcast, gathered = self._vectors
        size, rank = self._fabric.size, self._fabric.rank
        stream = self.stream.handle
        comm = self.comm or NcclCommunicator(size, self._unique_id, rank, stream)
        with self._lock:
            if self._aborted:
                comm.abort()
                return
            self.comm = comm
        length = self._zeros.size
        calls = [
            partial(comm.sum, summed),
            partial(comm.average_to, reduced, 0),
            partial(comm.broadcast, broadcast, 0),
            partial(comm.all_gather, gathered),
            *(
                partial(comm.sum, self._zeros[: length >> halvings])
                for halvings in range(length.bit_length())
            ),
        ]
        for call in calls:
            if not self._aborted:
                call()
                self._completions.append(self.stream.record())

    def _is_correct(self) -> bool:
        size, rank = self._fabric.size, self._fabric.rank
        mean = (size - 1) / 2
        expected = size * mean, rank or mean, 0, self._ranks
        return all(
            np.allclose(arrays.to_host(vector), values, rtol=1e-4)
            for vector, values in zip(self._vectors, expected, strict=True)
        )

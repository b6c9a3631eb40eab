"""Protocols of the communication layer, implemented on MPI and in the simulator.

`fabric.mpi` runs on real hardware; `fabric.virtual` simulates, with stricter checks.
The `exchanges` package uses only these protocols, so the code that is tested under
thousands of adversarial simulated schedules is the code that runs on the cluster.
"""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from types import TracebackType
from typing import Any, Protocol, Self, TypeVar

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import Array
from dsgd_bench.fabric.step_timers import StepTimers

T = TypeVar("T")
R = TypeVar("R")

BACK_OFF_SECONDS = (0.0, 0.0, 0.0, 5e-6, 10e-6, 20e-6, 50e-6, 100e-6)
"""Delays between successive attempts to acquire a lock; the last one repeats."""

GROUP_BUCKETS = 8
"""Number of buckets in which a transfer within a group overlaps with computation."""

BITS_PER_BYTE = 8

WORD_BYTES = 8
"""Size of a control word in bytes."""

ANY_WORD = -1
"""Wildcard index that matches every control word of a rank."""

Wait = Callable[[], None]
"""A function that blocks until a transfer is complete."""


class Window(Protocol):
    """An RMA window with a permanently open passive-target epoch.

    This is the common base of `VectorWindow` and `WordWindow`. `get`, `put`, `fetch`
    and `accumulate` are non-blocking: do not touch their local buffer until the target
    rank has been flushed. `get` and `put` are not atomic, even per element; `fetch` and
    `accumulate` are atomic per element. A given element may be accessed either with
    sums and fetches or with `WordWindow.compare_and_swap`, but never with both.

    Several threads of a rank may use a window at once, each with its own buffers. The
    thread that starts an operation must also flush it.
    """

    @property
    def memory(self) -> NDArray[Any]:
        """The local window memory, which transfers read and write."""

    def get(self, rank: int, part: slice, out: NDArray[Any]) -> None:
        """Start copying a slice of the window of `rank` into `out`."""

    def put(self, values: NDArray[Any], rank: int, part: slice) -> None:
        """Start copying `values` into a slice of the window of `rank`."""

    def fetch(self, rank: int, part: slice, out: NDArray[Any]) -> None:
        """Start a `get` that is atomic per element."""

    def accumulate(self, values: NDArray[Any], rank: int, part: slice) -> None:
        """Start adding `values` to a slice of the window of `rank`."""

    def flush(self, rank: int) -> None:
        """Wait for all outstanding operations that target `rank` to complete."""

    def sync(self) -> None:
        """Make writes by other ranks to the local window visible to this rank."""

    def free(self) -> None:
        """Free the window; collective."""


class VectorWindow(Window, Protocol):
    """A window of vectors with the model's dtype, on the host or on a GPU.

    Callers may compute directly on the array that `within_reach` returns, instead of
    transferring it. Such accesses are complete after `flush`.
    """

    @property
    def local(self) -> NDArray[Any]:
        """A view of `memory` for local computation; a device array on a GPU."""

    def within_reach(self, rank: int) -> NDArray[Any] | None:
        """Return the vector of `rank` if it is directly accessible, else None."""

    def getting(self, rank: int, part: slice, out: NDArray[Any]) -> Callable[[], None]:
        """Start a `get` and return a function that waits for that transfer.

        The thread must still call `flush` or `free` before it ends.
        """


class WordWindow(Window, Protocol):
    """A window of control words: 64-bit host integers such as locks and counters.

    `add` and `compare_and_swap` are atomic.
    """

    def within_reach(self, rank: int) -> NDArray[Any] | None:
        """Return the words of `rank` if they are in shared memory, else None.

        Direct access is not atomic, so use it only for words that a lock protects.
        """

    def add(self, value: int, rank: int, index: int) -> int:
        """Add `value` to a word and return its previous value; blocking."""

    def adding(self, value: int, rank: int, index: int) -> Callable[[], int | None]:
        """Start adding `value` to a word and return a function that polls the result.

        The function returns the new value, or None while the operation is pending. The
        caller must keep polling until it receives the value. The addition is complete
        at `rank` only once the same thread has called `flush` or `free`.
        """

    def read(self, rank: int, index: int) -> int:
        """Return the current value of a word that only atomic operations change.

        A NIC may perform this as an addition of 0, which undoes a concurrent store.
        """

    def peek(self, rank: int, index: int) -> int:
        """Return a recent value of a word that stores or puts change; not atomic."""

    def compare_and_swap(self, old: int, new: int, rank: int, index: int) -> int:
        """Set a word to `new` if it equals `old`; block and return its prior value."""

    def rest(self, rank: int, index: int, seen: int, seconds: float) -> None:
        """Back off before retrying a word whose last observed value was `seen`.

        Implementations that poll sleep for `seconds`. If `index` is `ANY_WORD`, the
        wait applies to all words of `rank` and `seen` is ignored. Such a wait on the
        caller's own words also ends when its helper thread or its `adding` finishes.
        Use it in place of `pause` in polling loops, which cost the simulator an event
        per iteration.
        """


class Messages(Protocol):
    """A channel for two-sided messages, delivered in order for each pair of ranks.

    `send` and `receive` are non-blocking: do not touch their buffer until `wait`
    returns. Only one thread per rank may use a channel at a time.
    """

    def send(self, values: NDArray[Any], rank: int) -> None:
        """Start sending `values` to `rank`."""

    def send_words(self, words: NDArray[Any], rank: int) -> None:
        """Start sending control words, such as headers, versions or timestamps.

        Unlike in `send`, the size is not scaled up when a simulation uses a small model
        as a proxy for a larger one.
        """

    def receive(self, out: NDArray[Any], rank: int) -> None:
        """Start receiving the next message from `rank`; its size must match `out`."""

    def arrive(self) -> None:
        """Wait for all posted receives; sends may still be in flight."""

    def wait(self) -> None:
        """Wait for all sends and receives; poll if cores are oversubscribed."""

    def take(self, out: NDArray[Any]) -> tuple[int, int]:
        """Receive the next message from any rank; return its source and element count.

        This call blocks, but it does not wait for this rank's outstanding sends.
        """

    def close(self) -> None:
        """Free the channel; collective."""


class Notifications(Protocol):
    """A channel for integers, with non-blocking sends and receives that time out.

    Notifications are unordered and, like control words, are not counted as traffic.
    Only one thread per rank may use a channel at a time.
    """

    def send(self, value: int, rank: int) -> None:
        """Send `value` to `rank` without blocking."""

    def receive(self, timeout: float) -> tuple[int, int] | None:
        """Return the next source and value, or None after `timeout` seconds."""

    def close(self) -> None:
        """Discard unread notifications and free the channel; collective."""


class Bus(Protocol):
    """Non-blocking copies between a GPU and pinned host memory, such as a window's.

    A copy follows the GPU work that its thread has queued, and overlaps with later
    work. Copies in one direction complete in order, and any thread may wait for them.
    """

    def chunks(self, x: NDArray[Any], at_least: int = 1) -> Sequence[slice]:
        """Return the slices in which to pipeline `x`; the first is the largest."""

    def empty_pinned_like(self, x: NDArray[Any]) -> NDArray[Any]:
        """Allocate a pinned host vector with the size and dtype of `x`."""

    def downloading(self, values: NDArray[Any], out: NDArray[Any]) -> Wait:
        """Start copying `values` from the GPU to `out` on the host."""

    def uploading(self, values: NDArray[Any], out: NDArray[Any]) -> Wait:
        """Start copying `values` from the host to `out` on the GPU."""


class BackgroundThread(Protocol):
    """A helper thread: a real thread under MPI, a greenlet in the simulator."""

    def start(self, work: Callable[[], None]) -> None:
        """Start running `work`; the previous task must have been joined."""

    def join(self) -> None:
        """Wait for the task to finish and re-raise its exception, if any."""

    def check(self) -> None:
        """Re-raise the task's exception if it has failed, without waiting."""

    def close(self) -> None:
        """Shut down the thread."""


class Fabric(Protocol):
    """The interface through which one rank communicates with the others.

    Attributes
    ----------
    kind : str
        ``"mpi"`` (measured) or ``"virtual"`` (simulated).
    rank, size : int
        This rank's zero-based index, and the number of ranks.
    ledger : StepTimers
        Step timers and traffic counters, which the fabric updates.
    offsets : list of float
        Each rank's clock minus rank 0's, in seconds; zero until `clock_offset` runs.
    near : frozenset of int
        Ranks whose windows are in shared memory with this rank, including itself.
    reach : frozenset of int
        Ranks whose `zeros_like` vectors this rank can read directly, including itself.
    broken : bool
        Whether a rank has failed. Collectives then cannot complete, so resources are
        not freed.
    """

    kind: str
    rank: int
    size: int
    ledger: StepTimers
    near: frozenset[int]
    reach: frozenset[int]

    @property
    def offsets(self) -> list[float]:
        """Each rank's clock minus rank 0's, in seconds."""

    @property
    def broken(self) -> bool:
        """Whether a rank has failed, so that collectives can no longer complete."""

    def now(self) -> float:
        """Return this rank's clock in seconds, from an arbitrary origin."""

    def pause(self, seconds: float) -> None:
        """Sleep for `seconds` without using the CPU."""

    def until(self, done: Callable[[], bool]) -> None:
        """Wait until other ranks' writes to shared memory make ``done()`` true."""

    def connect_all_pairs(self) -> None:
        """Pay any one-time cost of `all_to_all` now, uncounted; collective."""

    def all_to_all(self, values: NDArray[Any], out: NDArray[Any]) -> None:
        """Send block k of `values` to rank k and receive its block in `out`.

        Both arrays consist of one equal-sized contiguous block per rank; block k of
        `out` comes from rank k. This is a blocking collective.
        """

    def all_gather(self, values: NDArray[Any]) -> None:
        """Gather every rank's block of `values` on all ranks, in place.

        The array consists of one equal-sized contiguous block per rank. This is a
        blocking collective.
        """

    def zeros_like(self, x: Array) -> Array:
        """Allocate zeros like `x` in the memory that is fastest to average; collective.

        The ranks in `reach` may read and write the vector. The fabric owns the memory,
        which stays valid while the algorithm runs.
        """

    def peers(self, x: Array) -> dict[int, Array]:
        """Return the vectors that ranks in `reach` allocated collectively with `x`.

        The result is keyed by rank and includes `x`. Access is not synchronized:
        callers coordinate their writes through control words.
        """

    def reclaim(self) -> None:
        """Release all `zeros_like` vectors for the next algorithm; collective."""

    def average(self, x: Array) -> None:
        """Average `x` over all ranks in place, with a blocking all-reduce."""

    def averaging(self, x: Array) -> AbstractContextManager[None]:
        """Average `x` during a ``with`` block, which must not touch `x`."""

    def vectors(self, length: int, like: NDArray[Any]) -> VectorWindow:
        """Create a window with a zero vector of `length` on this rank; collective.

        The window has the dtype of `like`, and is used with vectors on the same device
        as `like`.
        """

    def window_bus(self, like: NDArray[Any]) -> Bus | None:
        """Return a bus if `like` is on a GPU but its windows are in host memory."""

    def words(self, count: int) -> WordWindow:
        """Create a window with `count` zero control words on this rank; collective."""

    def messages(self) -> Messages:
        """Open a channel for two-sided messages; collective."""

    def notifications(self) -> Notifications:
        """Open a channel for notifications; collective."""

    def helper(self) -> BackgroundThread:
        """Create a helper that runs concurrently with the training thread."""

    def mutex(self) -> AbstractContextManager[object]:
        """Create a lock shared by this rank's helper and training thread."""

    def barrier(self) -> None:
        """Wait for all ranks; for the harness only, outside the timed region."""

    def nodes(self) -> list[str]:
        """Return the host name of each rank; for the harness only.

        Different hosts that share a name are given distinct names.
        """

    def clock_offset(self) -> tuple[float, float]:
        """Return this clock minus rank 0's, and its error, in seconds; collective."""

    @property
    def progress_running(self) -> bool:
        """Whether a thread drives MPI progress while this rank computes."""

    def start_progress(self) -> None:
        """Start the progress thread."""

    def gather(self, value: object) -> list[Any]:
        """All-gather `value` into a list ordered by rank; for the harness only."""

    def agree(self, value: T, rule: Callable[[list[T]], R]) -> R:
        """All-gather `value` and return `rule` applied to the list, ordered by rank.

        All ranks must pass the same rule. Ranks that share a process evaluate it only
        once, which avoids a cost that is quadratic in the number of ranks.
        """


class DivisibleFabric(Fabric, Protocol):
    """A fabric on a subset of whose ranks an algorithm can run."""

    def subgroup(self, ranks: Sequence[int]) -> AbstractContextManager[Fabric | None]:
        """Open a fabric over the ascending `ranks`, or None on others; collective.

        It has this fabric's ledger, and each rank keeps its node and its links.
        """

    def wait_idle(self) -> None:
        """Wait for all ranks, for any time and without using a core."""


def can_close_collectively(
    fabric: Fabric, exc_type: type[BaseException] | None
) -> bool:
    """Return whether collective cleanup is safe after an exit with `exc_type`.

    A failed rank frees nothing, because freeing is collective and would block.
    """
    return not fabric.broken and (
        exc_type is None or issubclass(exc_type, GeneratorExit)
    )


class CollectiveResource:
    """Base class of context managers that all ranks close collectively on exit."""

    _fabric: Fabric

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if can_close_collectively(self._fabric, exc_type):
            self.close()

    def close(self) -> None:
        """Free all resources; collective."""
        raise NotImplementedError


def check_vector(x: NDArray[Any]) -> None:
    """Reject arrays whose layout or dtype MPI would misinterpret.

    Raises
    ------
    TypeError
        If `x` is not one contiguous vector of float32 or float64.
    """
    if x.ndim != 1 or not x.flags.c_contiguous or x.dtype not in (np.float32, float):
        raise TypeError(
            "a model must be one contiguous vector of float32 or float64, but this "
            f"array has shape {x.shape} and dtype {x.dtype}"
        )

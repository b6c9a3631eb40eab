"""Simulated RMA windows that apply the network cost model, without misuse checks."""

import math
from collections.abc import Callable, Sequence
from typing import Any, Literal, TypeAlias

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.fabric.base import ANY_WORD, WORD_BYTES
from dsgd_bench.fabric.virtual.cpu_costs import sixteen_bit_average_seconds
from dsgd_bench.fabric.virtual.flows import Completion, completion_time
from dsgd_bench.fabric.virtual.network import FETCHING_OPERATIONS, Interconnect
from dsgd_bench.fabric.virtual.rank import VirtualRank
from dsgd_bench.fabric.virtual.staging_costs import StagingCosts, not_before
from dsgd_bench.spec.network import Operation

OperationKind: TypeAlias = Operation | Literal["exchange"]

NO_RANK = -1
"""Sentinel that disables the fast path for local words. Without hardware progress, a
rank must serve pending requests even when it only accesses its own words."""

STALLED = -1.0
"""Sentinel completion time of an operation that is stalled on a busy target."""


class _TimedOperation:
    """A pending RMA operation with its buffers, wire size and completion time."""

    def __init__(
        self,
        kind: OperationKind,
        local: NDArray[Any],
        remote: NDArray[Any],
        size: float,
        completion: Completion,
    ) -> None:
        self.kind, self.local, self.remote = kind, local, remote
        self.size, self.completion = size, completion


class TimedWindow:
    """`base.Window` whose operations are timed by an `Interconnect`.

    The cost is computed when an operation starts, so concurrent operations contend for
    ports. The data is copied in one piece on completion. If an operation needs the CPU
    of a busy target with no progress thread, it starts at the target's next MPI call.
    """

    def __init__(
        self, fabric: VirtualRank, parts: list[NDArray[Any]], network: Interconnect
    ) -> None:
        self._fabric, self._world = fabric, fabric.world
        self._rank, self._network, self._parts = fabric.rank, network, parts
        self._hardware_progress = not network.needs_target_cpu
        self._scale = 1.0  # bytes on the wire per byte
        self._staging: StagingCosts | None = None
        self._pending: dict[int, list[_TimedOperation]] = {}
        self.memory = parts[fabric.rank]

    def get(self, rank: int, part: slice, out: NDArray[Any]) -> None:
        self._begin("get", rank, self._parts[rank][part], out)

    def put(self, values: NDArray[Any], rank: int, part: slice) -> None:
        self._begin("put", rank, self._parts[rank][part], values)

    def fetch(self, rank: int, part: slice, out: NDArray[Any]) -> None:
        self._begin("fetch", rank, self._parts[rank][part], out)

    def accumulate(self, values: NDArray[Any], rank: int, part: slice) -> None:
        self._begin("accumulate", rank, self._parts[rank][part], values)

    def _begin(
        self, kind: OperationKind, rank: int, remote: NDArray[Any], local: NDArray[Any]
    ) -> _TimedOperation:
        size = local.nbytes * self._scale
        operation = _TimedOperation(
            kind, local, remote, size, self._completion_time(kind, rank, size)
        )
        self._pending.setdefault(rank, []).append(operation)
        return operation

    def _completion_time(
        self, kind: OperationKind, rank: int, nbytes: float
    ) -> Completion:
        """Return the completion time of an operation that starts now, or `STALLED`."""
        now = self._world.time
        if not self._hardware_progress and self._network.needs_target_progress(
            self._rank, rank
        ):
            busy = not self._world.in_calls[rank]
            if busy and self._network.spec.progress == "none":
                return STALLED
            if busy:
                now += self._network.time_to_next_poll(rank, now)
        return self._start_at(kind, rank, nbytes, now)

    def _start_at(
        self, kind: OperationKind, rank: int, nbytes: float, now: float
    ) -> Completion:
        if kind == "exchange":
            completion = self._network.exchange(self._rank, rank, nbytes, now)
            if self.memory.dtype == np.uint16:
                return not_before(completion, self._average_sixteen_bits(nbytes, now))
        else:
            completion = self._network.operation(kind, self._rank, rank, nbytes, now)
        if self._staging is None:
            return completion
        staged = self._staging.operation(kind, self._rank, rank, nbytes, now)
        return not_before(completion, staged)

    def _average_sixteen_bits(self, nbytes: float, now: float) -> float:
        """Return when the arithmetic of an exchange that starts `now` ends."""
        spec, is_staged = self._network.spec, self._staging is not None
        seconds = sixteen_bit_average_seconds(spec, nbytes, is_staged=is_staged)
        if timer := self._fabric.ledger.staging:
            timer.add(now, now + seconds)
        return now + seconds

    def _wait_for_target(
        self, kind: OperationKind, rank: int, nbytes: float
    ) -> Completion:
        """Wait for a busy target to call MPI; return the operation's end time."""
        self._world.await_call(self._rank, rank)
        return self._start_at(kind, rank, nbytes, self._world.time)

    def flush(self, rank: int) -> None:
        if not self._hardware_progress:
            self._world.serve_requests(self._rank)
        self._complete(self._pending.pop(rank, ()), rank)

    def _complete(self, operations: Sequence[_TimedOperation], rank: int) -> None:
        for operation in operations:
            if operation.completion == STALLED:
                operation.completion = self._wait_for_target(
                    operation.kind, rank, operation.size
                )
            self._wait(operation.completion)
            self._world.record_progress()
            if operation.kind == "put":
                operation.remote[:] = operation.local
            elif operation.kind == "accumulate":
                operation.remote += operation.local
            elif operation.kind in FETCHING_OPERATIONS:
                operation.local[:] = operation.remote

    def _wait(self, until: Completion) -> None:
        world = self._world
        if not isinstance(until, float):
            with world.in_call(self._rank):
                until = until.end()
        remaining = until - world.time
        if remaining <= 0.0:
            return
        if self._hardware_progress:
            world.sleep(remaining)
        else:
            with world.in_call(self._rank):
                world.sleep(remaining)

    def sync(self) -> None:
        """Do nothing, since all simulated ranks share one address space."""

    def free(self) -> None:
        self._fabric.finish_collective(
            self._fabric.enter_collective("window free", None)
        )
        self.memory = np.zeros(0, self.memory.dtype)


class TimedVectorWindow(TimedWindow):
    """`base.VectorWindow` over an `Interconnect`, parameters as for `TimedWindow`."""

    models_whole_transfers = True
    """A transfer costs as much as a pipeline of chunks would, staging included, and
    touches its buffer only on completion. Chunks would therefore only add events."""

    def __init__(
        self, fabric: VirtualRank, parts: list[NDArray[Any]], network: Interconnect
    ) -> None:
        super().__init__(fabric, parts, network)
        self._scale = network.scale
        if network.window_bus(fabric.rank):
            self._staging = network.staging

    @property
    def local(self) -> NDArray[Any]:
        return self.memory

    def within_reach(self, rank: int) -> NDArray[Any] | None:
        """Return the vector of `rank`; `flush` waits for the cost of exchanging it.

        No other rank can observe the direct update early, because the caller holds both
        locks.
        """
        memory = self._parts[rank]
        self._begin("exchange", rank, memory, memory)
        return memory

    def getting(self, rank: int, part: slice, out: NDArray[Any]) -> Callable[[], None]:
        operation = self._begin("get", rank, self._parts[rank][part], out)

        def wait() -> None:
            pending = self._pending.get(rank, [])
            others = [other for other in pending if other is not operation]
            if len(others) < len(pending):  # else it was flushed
                self._pending[rank] = others
                self._complete([operation], rank)

        return wait


class TimedWordWindow(TimedWindow):
    """`base.WordWindow` over an `Interconnect`, parameters as for `TimedWindow`.

    Locks use the same word operations as on MPI. Modeling them as queues would add a
    second protocol for little gain: in `bench simulator`, AD-PSGD with no locks at all
    and one event per exchange was only 1.7 times as fast.
    """

    def __init__(
        self, fabric: VirtualRank, parts: list[NDArray[Any]], network: Interconnect
    ) -> None:
        super().__init__(fabric, parts, network)
        self._fast_path_rank = fabric.rank if self._hardware_progress else NO_RANK
        self._id = id(parts)  # the same on all ranks
        self._added_at = 0.0  # completion time of the last `adding`

    def within_reach(self, rank: int) -> None:
        """Return None, so that every remote word operation incurs its cost."""

    def flush(self, rank: int) -> None:
        modified = any(
            operation.kind == "accumulate" for operation in self._pending.get(rank, ())
        )
        super().flush(rank)
        if modified:
            self._world.notify_word_changed(self._id, rank, ANY_WORD)

    def add(self, value: int, rank: int, index: int) -> int:
        previous = self.read(rank, index)
        self._parts[rank][index] = previous + value
        self._world.notify_word_changed(self._id, rank, index)
        return previous

    def adding(self, value: int, rank: int, index: int) -> Callable[[], int | None]:
        world, words = self._world, self._parts[rank]
        words[index] += value
        new_value = words.item(index)
        world.notify_word_changed(self._id, rank, index)
        if rank == self._rank:
            self._wait_for_word(rank)
            return lambda: new_value
        completion = completion_time(self._completion_time("word", rank, WORD_BYTES))
        self._added_at = completion

        def wait_for_target() -> None:
            nonlocal completion
            if not world.in_calls[rank]:  # the target may have just entered a call
                waiting = world.stalled.setdefault(rank, [])
                world.park(f"waits for RMA progress on rank {rank}", waiting)
            self._added_at = completion = completion_time(
                self._start_at("word", rank, WORD_BYTES, world.time)
            )
            world.notify_word_changed(self._id, self._rank, ANY_WORD)

        if completion == STALLED:  # the target is busy; wait without blocking this rank
            world.spawn(wait_for_target)
        return lambda: new_value if STALLED != completion <= world.time else None

    def read(self, rank: int, index: int) -> int:
        if rank != self._fast_path_rank:
            self._wait_for_word(rank)
        return self._parts[rank].item(index)  # type: ignore[no-any-return]

    peek = read

    def compare_and_swap(self, old: int, new: int, rank: int, index: int) -> int:
        if rank != self._fast_path_rank:
            self._wait_for_word(rank)
        words = self._parts[rank]
        previous: int = words.item(index)
        if previous == old:
            words[index] = new
            self._world.notify_word_changed(self._id, rank, index)
        if self._pending:
            self.flush(rank)
        return previous

    def _wait_for_word(self, rank: int) -> None:
        """Wait for the duration of an operation on a word of `rank`."""
        world = self._world
        if self._hardware_progress:
            remaining = self._network.word(self._rank, rank, world.time) - world.time
            if remaining > 0.0:
                world.sleep(remaining)
        elif rank == self._rank:
            world.serve_requests(rank)
        else:
            completion = self._completion_time("word", rank, WORD_BYTES)
            if completion == STALLED:
                completion = self._wait_for_target("word", rank, WORD_BYTES)
            self._wait(completion)

    def rest(self, rank: int, index: int, seen: int, seconds: float) -> None:
        """Wait for a word to change, as if polling it every `seconds`.

        A long wait costs one event instead of thousands of polling events.
        """
        world = self._world
        remaining = self._added_at - world.time
        if seconds and remaining > 0.0 and (rank, index) == (self._rank, ANY_WORD):
            world.sleep(math.ceil(remaining / seconds) * seconds)
        elif seconds and (index == ANY_WORD or self._parts[rank].item(index) == seen):
            with world.in_call(self._rank):  # polling also drives RMA progress
                world.rest((self._id, rank, index), seconds)
        else:
            world.sleep(seconds)

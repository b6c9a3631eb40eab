"""Simulated RMA windows that apply the network cost model, without misuse checks."""

from collections.abc import Callable, Sequence
from typing import Any, Literal, TypeAlias

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.fabric.base import ANY
from dsgd_bench.fabric.slow_ports import WORD
from dsgd_bench.fabric.virtual.flows import When, moment
from dsgd_bench.fabric.virtual.network import FETCHING, Interconnect
from dsgd_bench.fabric.virtual.rank import VirtualRank
from dsgd_bench.spec.network import Operation

Kind: TypeAlias = Operation | Literal["exchange"]

NO_RANK = -1
"""Sentinel that disables the fast path for local words. Without hardware progress, a
rank must serve pending requests even when it only accesses its own words."""

UNPRICED = -1.0
"""Sentinel completion time of an operation that is stalled on a busy target."""


class _Priced:
    """A pending RMA operation with its buffers, wire size and completion time."""

    def __init__(
        self,
        kind: Kind,
        local: NDArray[Any],
        remote: NDArray[Any],
        size: float,
        done: When,
    ) -> None:
        self.kind, self.local, self.remote = kind, local, remote
        self.size, self.done = size, done


class PricedWindow:
    """`base.Window` whose operations are timed by an `Interconnect`.

    The cost is computed when an operation starts, so concurrent operations contend for
    ports. The data is copied in one piece on completion. If an operation needs the CPU
    of a busy target with no progress thread, it starts at the target's next MPI call.

    Parameters
    ----------
    fabric : VirtualRank
        This rank.
    parts : list of array
        The window memory of each rank.
    network : Interconnect
        The cost model.
    """

    def __init__(
        self,
        fabric: VirtualRank,
        parts: list[NDArray[Any]],
        network: Interconnect,
    ) -> None:
        self._fabric, self._world = fabric, fabric.world
        self._rank, self._network, self._parts = fabric.rank, network, parts
        self._hardware = not network.targets_answer
        self._scale = 1.0  # bytes on the wire per byte
        self._pending: dict[int, list[_Priced]] = {}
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
        self, kind: Kind, rank: int, remote: NDArray[Any], local: NDArray[Any]
    ) -> _Priced:
        size = local.nbytes * self._scale
        one = _Priced(kind, local, remote, size, self._price(kind, rank, size))
        self._pending.setdefault(rank, []).append(one)
        return one

    def _price(self, kind: Kind, rank: int, nbytes: float) -> When:
        """Return the completion time of an operation that starts now, or `UNPRICED`."""
        now = self._world.time
        if not self._hardware and self._network.must_answer(self._rank, rank):
            busy = not self._world.in_calls[rank]
            if busy and self._network.spec.progress == "none":
                return UNPRICED
            if busy:
                now += self._network.answers_in(rank, now)
        return self._charge(kind, rank, nbytes, now)

    def _charge(self, kind: Kind, rank: int, nbytes: float, now: float) -> When:
        if kind == "exchange":
            return self._network.exchange(self._rank, rank, nbytes, now)
        return self._network.operation(kind, self._rank, rank, nbytes, now)

    def _answered(self, kind: Kind, rank: int, nbytes: float) -> When:
        """Wait for a busy target to call MPI; return the operation's end time."""
        self._world.await_call(self._rank, rank)
        return self._charge(kind, rank, nbytes, self._world.time)

    def flush(self, rank: int) -> None:
        if not self._hardware:
            self._world.answer(self._rank)
        self._complete(self._pending.pop(rank, ()), rank)

    def _complete(self, operations: Sequence[_Priced], rank: int) -> None:
        for one in operations:
            if one.done == UNPRICED:
                one.done = self._answered(one.kind, rank, one.size)
            self._wait(one.done)
            self._world.alive()
            if one.kind == "put":
                one.remote[:] = one.local
            elif one.kind == "accumulate":
                one.remote += one.local
            elif one.kind in FETCHING:
                one.local[:] = one.remote

    def _wait(self, until: When) -> None:
        world = self._world
        if not isinstance(until, float):
            with world.in_call(self._rank):
                until = until.end()
        left = until - world.time
        if left <= 0.0:
            return
        if self._hardware:
            world.sleep(left)
        else:
            with world.in_call(self._rank):
                world.sleep(left)

    def sync(self) -> None:
        """Do nothing, since all simulated ranks share one address space."""

    def free(self) -> None:
        self._fabric.finish(self._fabric.meet("window free", None))
        self.memory = np.zeros(0, self.memory.dtype)


class PricedVectorWindow(PricedWindow):
    """`base.VectorWindow` over an `Interconnect`, parameters as for `PricedWindow`."""

    def __init__(
        self, fabric: VirtualRank, parts: list[NDArray[Any]], network: Interconnect
    ) -> None:
        super().__init__(fabric, parts, network)
        self._scale = network.scale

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
        one = self._begin("get", rank, self._parts[rank][part], out)

        def wait() -> None:
            begun = self._pending.get(rank, [])
            left = [each for each in begun if each is not one]
            if len(left) < len(begun):  # else it was flushed
                self._pending[rank] = left
                self._complete([one], rank)

        return wait


class PricedWordWindow(PricedWindow):
    """`base.WordWindow` over an `Interconnect`, parameters as for `PricedWindow`.

    Locks use the same word operations as on MPI. Modeling them as queues would add a
    second protocol for little gain: in `bench simulator`, AD-PSGD with no locks at all
    and one event per exchange was only 1.7 times as fast.
    """

    def __init__(
        self, fabric: VirtualRank, parts: list[NDArray[Any]], network: Interconnect
    ) -> None:
        super().__init__(fabric, parts, network)
        self._at_hand = fabric.rank if self._hardware else NO_RANK
        self._id = id(parts)  # the same on all ranks

    def within_reach(self, rank: int) -> None:
        """Return None, so that every remote word operation incurs its cost."""

    def flush(self, rank: int) -> None:
        changes = any(one.kind == "accumulate" for one in self._pending.get(rank, ()))
        super().flush(rank)
        if changes:
            self._world.changed(self._id, rank, ANY)

    def add(self, value: int, rank: int, index: int) -> int:
        before = self.read(rank, index)
        self._parts[rank][index] = before + value
        self._world.changed(self._id, rank, index)
        return before

    def adding(self, value: int, rank: int, index: int) -> Callable[[], int | None]:
        world, words = self._world, self._parts[rank]
        words[index] += value
        there = words.item(index)
        world.changed(self._id, rank, index)
        if rank == self._rank:
            self._reach(rank)
            return lambda: there
        done = moment(self._price("word", rank, WORD))

        def answer() -> None:
            nonlocal done
            if not world.in_calls[rank]:  # the target may have just entered a call
                waiting = world.stalled.setdefault(rank, [])
                world.park(f"waits for RMA progress on rank {rank}", waiting)
            done = moment(self._charge("word", rank, WORD, world.time))

        if done == UNPRICED:  # the target is busy; wait without blocking this rank
            world.spawn(answer)
        return lambda: there if UNPRICED != done <= world.time else None

    def read(self, rank: int, index: int) -> int:
        if rank != self._at_hand:
            self._reach(rank)
        return self._parts[rank].item(index)  # type: ignore[no-any-return]

    def compare_and_swap(self, old: int, new: int, rank: int, index: int) -> int:
        if rank != self._at_hand:
            self._reach(rank)
        words = self._parts[rank]
        found: int = words.item(index)
        if found == old:
            words[index] = new
            self._world.changed(self._id, rank, index)
        if self._pending:
            self.flush(rank)
        return found

    def _reach(self, rank: int) -> None:
        """Wait for the duration of an operation on a word of `rank`."""
        world = self._world
        if self._hardware:
            left = self._network.word(self._rank, rank, world.time) - world.time
            if left > 0.0:
                world.sleep(left)
        elif rank == self._rank:
            world.answer(rank)
        else:
            done = self._price("word", rank, WORD)
            if done == UNPRICED:
                done = self._answered("word", rank, WORD)
            self._wait(done)

    def rest(self, rank: int, index: int, seen: int, seconds: float) -> None:
        """Wait for a word to change, as if polling it every `seconds`.

        A long wait costs one event instead of thousands of polling events.
        """
        world = self._world
        if seconds and (index == ANY or self._parts[rank].item(index) == seen):
            with world.in_call(self._rank):  # polling also drives RMA progress
                world.rest((self._id, rank, index), seconds)
        else:
            world.sleep(seconds)

"""Simulated RMA windows for testing, with torn transfers and misuse checks."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.errors import FabricError
from dsgd_bench.fabric.base import WORD_BYTES
from dsgd_bench.fabric.virtual.network import AdversarialNetwork
from dsgd_bench.fabric.virtual.rank import VirtualRank


@dataclass
class _PendingTransfer:
    """A pending RMA operation."""

    kind: str
    local: NDArray[Any]
    part: slice
    # A copy of the local buffer, to detect modification before completion.
    snapshot: bytes


class StrictWindow:
    """`base.Window` in virtual time: transfers happen at `flush`, in pieces.

    Parameters
    ----------
    parts : list of array
        The window memory of each rank.
    network : AdversarialNetwork
        Determines a transfer's duration and the number of pieces in which it arrives.
    """

    def __init__(
        self,
        fabric: VirtualRank,
        parts: list[NDArray[Any]],
        network: AdversarialNetwork,
    ) -> None:
        self._fabric = fabric
        self._world, self._network = fabric.world, network
        self._parts = parts
        self._pending: dict[int, list[_PendingTransfer]] = {}
        self._unflushed = fabric.world.unflushed.of_current_thread
        self._open = True
        self.memory = parts[fabric.rank]

    def get(self, rank: int, part: slice, out: NDArray[Any]) -> None:
        self._begin("get", rank, part, out, poison=True)

    def put(self, values: NDArray[Any], rank: int, part: slice) -> None:
        self._begin("put", rank, part, values)

    def fetch(self, rank: int, part: slice, out: NDArray[Any]) -> None:
        self._begin("fetch", rank, part, out, poison=True)

    def accumulate(self, values: NDArray[Any], rank: int, part: slice) -> None:
        self._begin("accumulate", rank, part, values)

    def _begin(
        self,
        kind: str,
        rank: int,
        part: slice,
        local: NDArray[Any],
        *,
        poison: bool = False,
    ) -> None:
        self._check_open(kind)
        if poison and local.dtype.kind == "f":
            local.fill(np.nan)
        transfer = _PendingTransfer(kind, local, part, local.tobytes())
        self._pending.setdefault(rank, []).append(transfer)
        self._unflushed()[self, rank] = kind

    def flush(self, rank: int) -> None:
        self._check_open("flush")
        self._unflushed().pop((self, rank), None)
        for transfer in self._pending.pop(rank, []):
            self._complete(transfer, rank)

    def _complete(self, transfer: _PendingTransfer, rank: int) -> None:
        local, remote = transfer.local, self._parts[rank][transfer.part]
        count = min(self._network.pieces, local.size)
        snapshot = transfer.snapshot
        for index in range(count):
            piece = slice(
                local.size * index // count, local.size * (index + 1) // count
            )
            self._world.record_progress()
            self._sleep_for_transfer(rank, local.nbytes, 1 / count)
            if local.tobytes() != snapshot:
                raise FabricError(
                    f"rank {self._fabric.rank} modified the buffer of an RMA "
                    f"{transfer.kind} on rank {rank} before it was flushed"
                )
            if transfer.kind == "put":
                remote[piece] = local[piece]
            elif transfer.kind == "accumulate":
                remote[piece] += local[piece]
            else:
                local[piece] = remote[piece]
                snapshot = local.tobytes()

    def _sleep_for_transfer(
        self, rank: int, nbytes: int, fraction: float = 1.0
    ) -> None:
        """Sleep for `fraction` of the duration of an operation on `nbytes`."""
        self._world.transfer(fraction * self._seconds(rank, nbytes))

    def _seconds(self, rank: int, nbytes: int) -> float:
        """Return the duration of an operation on `nbytes`, without jitter."""
        network = self._network
        latency = 0.0 if rank == self._fabric.rank else network.latency
        return latency + nbytes / network.bandwidth

    def sync(self) -> None:
        self._check_open("sync")

    def free(self) -> None:
        self._check_open("free")
        unflushed = [rank for rank, transfers in self._pending.items() if transfers]
        if unflushed:
            raise FabricError(
                f"rank {self._fabric.rank} freed a window with transfers to ranks "
                f"{unflushed} that were never flushed"
            )
        for rank in range(self._fabric.size):  # this thread's completed requests
            self.flush(rank)
        self._fabric.finish_collective(
            self._fabric.enter_collective("window free", None)
        )
        self._open = False
        self.memory = np.zeros(0, self.memory.dtype)

    def _check_open(self, operation: str) -> None:
        if not self._open:
            raise FabricError(
                f"rank {self._fabric.rank} used a window ({operation}) after freeing it"
            )


class StrictVectorWindow(StrictWindow):
    """`base.VectorWindow` in virtual time, parameters as for `StrictWindow`."""

    @property
    def local(self) -> NDArray[Any]:
        return self.memory

    def within_reach(self, rank: int) -> None:
        """Return None, since other ranks' vectors are only accessible through RMA."""

    def getting(self, rank: int, part: slice, out: NDArray[Any]) -> Callable[[], None]:
        self.get(rank, part, out)
        transfer = self._pending[rank][-1]

        def wait() -> None:
            pending = self._pending.get(rank, [])
            others = [other for other in pending if other is not transfer]
            if len(others) < len(pending):  # else it was flushed
                self._pending[rank] = others
                self._complete(transfer, rank)

        return wait


class StrictWordWindow(StrictWindow):
    """`base.WordWindow` in virtual time, parameters as for `StrictWindow`."""

    _uncollected = 0  # calls to `adding` whose result has not been collected

    def within_reach(self, rank: int) -> None:
        """Return None, since other ranks' words are only accessible through RMA."""

    def add(self, value: int, rank: int, index: int) -> int:
        previous = self.read(rank, index)
        self._parts[rank][index] += value
        return previous

    def adding(self, value: int, rank: int, index: int) -> Callable[[], int | None]:
        self._check_open("fetch")
        world = self._world
        done = world.time + world.jittered(self._seconds(rank, WORD_BYTES))
        self._parts[rank][index] += value
        new_value = int(self._parts[rank][index])
        self._uncollected += 1
        self._unflushed()[self, rank] = "addition"

        def poll() -> int | None:
            if world.time < done:
                return None
            self._uncollected -= 1
            return new_value

        return poll

    def free(self) -> None:
        if self._uncollected:
            raise FabricError(
                f"rank {self._fabric.rank} freed a window with {self._uncollected} "
                "non-blocking additions whose results were never collected"
            )
        super().free()

    def read(self, rank: int, index: int) -> int:
        self._check_open("fetch")
        self._sleep_for_transfer(rank, WORD_BYTES)
        return int(self._parts[rank][index])

    peek = read

    def compare_and_swap(self, old: int, new: int, rank: int, index: int) -> int:
        previous = self.read(rank, index)
        if previous == old:
            self._world.record_progress()
            self._parts[rank][index] = new
        self.flush(rank)
        return previous

    def rest(self, rank: int, index: int, seen: int, seconds: float) -> None:
        del rank, index, seen  # poll as the MPI fabric does
        self._world.sleep(seconds)

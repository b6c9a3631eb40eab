"""The simulated fabric: many ranks in one process, in virtual time, stricter than MPI.

Ranks are greenlets over a heap of events: code that blocks on MPI blocks here, and
while it does, others run. One seed gives one schedule; other seeds order simultaneous
events differently and stretch every delay, so a thousand seeds are a thousand hostile
networks. What MPI leaves undefined and usually forgives raises `FabricError` here:

- a buffer touched while it is lent to the fabric (receive buffers hold NaN meanwhile),
- memory read through a window that was closed,
- ranks that call different collectives, or leave while others wait in one,
- a deadlock, with what every rank waits for.

One-sided transfers arrive in pieces, so a read without protection comes out torn.

Over an `Interconnect` the same ranks are priced, not tried: nothing is poisoned, torn
or checked, so that thousands of them run on a laptop. Times are virtual and never share
a table with measured ones.
"""

from collections.abc import Callable
from types import TracebackType
from typing import Any, cast

import numpy as np
from numpy.typing import DTypeLike, NDArray

from dsgd_bench.arrays import Array
from dsgd_bench.arrays.updates import add_up
from dsgd_bench.errors import FabricError
from dsgd_bench.fabric.base import R, T, VectorWindow, WordWindow
from dsgd_bench.fabric.ledger import Ledger, Updating
from dsgd_bench.fabric.virtual.carrier import Carrier
from dsgd_bench.fabric.virtual.collective_cost import Collective
from dsgd_bench.fabric.virtual.cores import Copying, SharedCores
from dsgd_bench.fabric.virtual.messages import VirtualMessages
from dsgd_bench.fabric.virtual.network import Interconnect, Network
from dsgd_bench.fabric.virtual.notifications import VirtualNotifications
from dsgd_bench.fabric.virtual.priced_window import (
    PricedVectorWindow,
    PricedWordWindow,
)
from dsgd_bench.fabric.virtual.rank import VirtualRank
from dsgd_bench.fabric.virtual.scheduler import HelperGreenlet, Mutex, Schedule
from dsgd_bench.fabric.virtual.shared_links import SharedInterconnect
from dsgd_bench.fabric.virtual.strict_window import (
    StrictVectorWindow,
    StrictWordWindow,
)

GLANCE_SECONDS = 1e-6
"""Seconds between two looks at what others store to memory."""

__all__ = [
    "HelperGreenlet",
    "Interconnect",
    "Network",
    "VirtualFabric",
    "World",
]


class World(Schedule):
    """The virtual time that `size` ranks share; see `Schedule` for its parameters."""

    def __init__(
        self,
        size: int,
        network: Network | Interconnect | None = None,
        seed: int = 0,
    ) -> None:
        super().__init__(size, network, seed)
        if isinstance(network, SharedInterconnect):
            network.carrier = Carrier(self)

    def run(self, work: Callable[["VirtualFabric"], Any]) -> list[Any]:
        """Run ``work(fabric)`` as every rank; return what each returned, by rank.

        Raises
        ------
        FabricError
            If the ranks break a rule of MPI, or wait for each other forever.
        """
        return self.run_ranks(lambda rank: work(VirtualFabric(self, rank)))


class VirtualFabric(VirtualRank):
    """One rank's way to the others in a `World`."""

    kind = "virtual"
    progress_running = False

    def __init__(self, world: Schedule, rank: int) -> None:
        super().__init__(world, rank)
        self.ledger = Ledger(self.now)
        self.ledger.traffic.scale = world.network.scale
        network = world.network
        if isinstance(network, Interconnect) and network.prices_updates:
            self.ledger.updating = Updating(self.ledger, self._update)
            self.ledger.copying = Copying(self.ledger.updating)
            self.ledger.coded = self._coded
        if isinstance(network, SharedInterconnect) and network.spec.cpu_rate:
            account = self.ledger.training
            self.ledger.computing = SharedCores(world, network, rank, account)
        self.offsets = world.zeros
        self.near = frozenset({rank})  # the others are as far as a network can be
        self.reach = frozenset(range(self.size) if world.network.one_node else {rank})
        self._shared: dict[int, list[Array]] = {}
        self._channels = 0
        self._coding = 0.0  # seconds; an event for every part would be n^2 in a step
        self.pause = world.sleep  # a zero pause still lets others run

    def now(self) -> float:
        """Return the virtual time in seconds."""
        return self.world.time

    def _coded(self, codec: str, encoded: int, decoded: int) -> None:
        """Add what a codec has taken to the pass over the model that is under way."""
        network = self.world.network
        if isinstance(network, Interconnect):
            self._coding += network.coding(codec, encoded, decoded)

    def _update(self, passes: float) -> None:
        """Let the time of passes over a model go by, and that of their codecs."""
        world, coding = self.world, self._coding
        self._coding = 0.0
        if isinstance(world.network, Interconnect):
            world.sleep(passes * world.network.update(self.rank, world.time) + coding)

    def average(self, x: Array) -> None:
        """Replace `x` by its mean over all ranks, in place; everyone waits."""
        with self.averaging(x):
            pass

    def averaging(self, x: Array) -> "_Averaging":
        """Start the mean on entry, finish it on exit; `x` holds NaN in between."""
        return _Averaging(self, x)

    def all_to_all(self, values: NDArray[Any], out: NDArray[Any]) -> None:
        """Send part k of `values` to rank k; part k of `out` is what that sent here."""
        n = self.size
        found = self._together("all-to-all", values.nbytes, values.reshape(n, -1))
        out.reshape(n, -1)[:] = found[:, self.rank]

    def all_gather(self, values: NDArray[Any]) -> None:
        """Send this rank's part of `values` to all, and receive theirs."""
        parts = values.reshape(self.size, -1)
        parts[:] = self._together("all-gather", values.nbytes, parts[self.rank])

    def _together(
        self, kind: Collective, nbytes: int, own: NDArray[Any]
    ) -> NDArray[Any]:
        """Let all ranks meet; return what they brought along, stacked by rank."""
        collective = _Collective(self, kind, nbytes, own)
        values, meeting = collective.end(), collective.meeting
        if meeting.result is None:
            meeting.result = np.stack([values[rank] for rank in range(self.size)])
        others = self.size - 1
        self.ledger.traffic.sent(collective.nbytes / self.size * others, others)
        self.ledger.traffic.received(collective.nbytes / self.size * others, others)
        return cast(NDArray[Any], meeting.result)

    def until(self, done: Callable[[], bool]) -> None:
        """Wait until ``done()``, which other ranks bring about in memory."""
        while not done():
            self.world.sleep(GLANCE_SECONDS)

    def zeros_like(self, x: Array) -> Array:
        """Make a vector of zeros like `x`; collective where ranks reach each other."""
        if len(self.reach) == 1:
            return np.zeros_like(x)
        parts = self._side_by_side(x.size, x.dtype)
        self._shared[id(parts[self.rank])] = parts
        return parts[self.rank]

    def peers(self, x: Array) -> dict[int, Array]:
        """Return the vectors of the ranks in reach that were made when `x` was."""
        if len(self.reach) == 1:
            return {self.rank: x}
        return dict(enumerate(self._shared[id(x)]))

    def reclaim(self) -> None:
        """Forget the vectors of `zeros_like`."""
        self._shared.clear()

    def vectors(self, length: int, like: NDArray[Any]) -> VectorWindow:
        """Open a window of a vector of `length` zeros on every rank; collective."""
        parts = self._side_by_side(length, like.dtype)
        network = self.world.network
        if isinstance(network, Interconnect):
            return PricedVectorWindow(self, parts, network)
        return StrictVectorWindow(self, parts, network)

    def words(self, count: int) -> WordWindow:
        """Open a window of `count` control words on every rank; collective."""
        parts = self._side_by_side(count, np.int64)
        network = self.world.network
        if isinstance(network, Interconnect):
            return PricedWordWindow(self, parts, network)
        return StrictWordWindow(self, parts, network)

    def _side_by_side(self, length: int, dtype: DTypeLike) -> list[NDArray[Any]]:
        """Return zeros for all ranks, by rank: parts of one array, near each other."""
        meeting = self.meet("window", length)
        lengths = self.finish(meeting)
        if meeting.result is None:
            ends = np.cumsum([lengths[rank] for rank in range(self.size)])
            meeting.result = np.split(np.zeros(ends[-1], dtype), ends[:-1])
        return cast(list[NDArray[Any]], meeting.result)

    def messages(self) -> "VirtualMessages":
        """Open a channel for two-sided messages; collective."""
        self._channels += 1
        self.barrier()
        return VirtualMessages(self, self._channels)

    def notifications(self) -> "VirtualNotifications":
        """Open a channel for notifications; collective."""
        return VirtualNotifications(self)

    def helper(self) -> "HelperGreenlet":
        """Make a greenlet that works while the training one computes."""
        return HelperGreenlet(self.world)

    def mutex(self) -> "Mutex":
        """Make a lock between this rank's greenlets."""
        return Mutex(self.world)

    def gather(self, value: object) -> list[Any]:
        """Return the `value` of all ranks: one list for all, not to be changed."""
        return self.agree(value, list)

    def agree(self, value: T, rule: Callable[[list[T]], R]) -> R:
        """Return what `rule` makes of the values of all ranks; computed once."""
        meeting = self.meet("gather", value)
        values = self.finish(meeting)
        if meeting.result is None:
            meeting.result = (rule([values[rank] for rank in range(self.size)]),)
        return cast(R, meeting.result[0])

    def nodes(self) -> list[str]:
        """Return one name for all: there is one node."""
        return ["virtual"] * self.size

    def clock_offset(self) -> tuple[float, float]:
        """Return zeros: all ranks share one clock."""
        return (0.0, 0.0)

    def start_progress(self) -> None:
        """Nothing to start: transfers progress by themselves."""

    @property
    def broken(self) -> bool:
        """Whether some rank failed, so that no collective can end any more."""
        return self.world.broken

    def close(self) -> None:
        """Nothing to give back."""


class _Collective:
    """One collective of a rank, from the moment at which it takes part.

    Parameters
    ----------
    fabric : VirtualFabric
        This rank's.
    kind : str
        What all ranks do.
    nbytes : int
        What every rank has at the end.
    values : array
        What this rank brings along.
    """

    def __init__(
        self, fabric: VirtualFabric, kind: Collective, nbytes: int, values: NDArray[Any]
    ) -> None:
        self._fabric, self._kind = fabric, kind
        traffic = fabric.ledger.traffic
        self.nbytes = nbytes * traffic.scale ** (traffic.growth - 1)
        what = f"{kind} of {values.size} x {values.dtype}"
        self.meeting = fabric.meet(what, values.copy())
        if self.meeting.complete_at is not None and not fabric.world.strict:
            self._depart()

    def _price(self, entered: float) -> tuple[float, float]:
        """Return the seconds for which links are occupied, and the latency on top."""
        fabric, network = self._fabric, self._fabric.world.network
        size = self.nbytes * network.scale
        return network.collective(self._kind, size, fabric.rank, entered)

    def _depart(self) -> None:
        """Send the values on their way over shared links: all ranks are there."""
        fabric, network = self._fabric, self._fabric.world.network
        if fabric.size > 1 and isinstance(network, SharedInterconnect):
            self.meeting.passage = network.start_collective(
                self._kind, self.nbytes * network.scale, fabric.rank, fabric.now()
            )

    def end(self) -> dict[int, NDArray[Any]]:
        """Wait until it is over; return what all ranks brought along."""
        fabric, meeting = self._fabric, self.meeting
        entered = fabric.now()
        with fabric.world.in_call(fabric.rank):
            complete_at = fabric.all_there(meeting)
        seconds = latency = 0.0
        if fabric.size > 1:
            seconds, latency = self._price(complete_at)
            if meeting.passage is not None:
                with fabric.world.in_call(fabric.rank):
                    meeting.complete_at, seconds = meeting.passage.end(), 0.0
        values = fabric.finish(meeting, seconds, latency)
        if fabric.size > 1:
            fabric.ledger.met(entered, fabric.now())
        return values


class _Averaging:
    """One all-reduce in flight; the array holds NaN from entry to exit."""

    def __init__(self, fabric: VirtualFabric, x: Array) -> None:
        self._fabric = fabric
        self._x = x

    def __enter__(self) -> None:
        x = self._x
        self._collective = _Collective(self._fabric, "all-reduce", x.nbytes, x)
        if self._fabric.world.strict:
            self._x.fill(np.nan)

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if kind is not None:
            return
        fabric, x = self._fabric, self._x
        if fabric.world.strict and not np.isnan(x).all():
            raise FabricError(
                f"rank {fabric.rank} touched an array while it was being averaged: "
                "it is lent to the fabric until the block ends"
            )
        values, meeting = self._collective.end(), self._collective.meeting
        if meeting.result is None:
            vectors = [values[rank] for rank in range(fabric.size)]
            add_up(vectors)
            meeting.result = vectors[0]
            meeting.result *= 1 / fabric.size
        if fabric.size > 1:
            fabric.ledger.traffic.sent(self._collective.nbytes)
            fabric.ledger.traffic.received(self._collective.nbytes)
        with fabric.ledger.copying:  # of the sum, the mean
            np.copyto(x, meeting.result)

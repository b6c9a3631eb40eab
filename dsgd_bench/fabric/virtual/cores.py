"""What work takes on simulated cores: gradients beside transfers, and copies."""

from dsgd_bench.fabric.ledger import Spans, Updating
from dsgd_bench.fabric.virtual.ports import per_byte
from dsgd_bench.fabric.virtual.scheduler import Schedule
from dsgd_bench.fabric.virtual.shared_links import SharedInterconnect

LOST_AT_MOST = 0.5
"""Share of the time that transfers take from a gradient: two threads share a core."""

NEGLIGIBLE = 1e-3
"""Share of a gradient's time that is not made up for any more."""

COPY = 0.5
"""What a copy or a scaling takes of an update, which multiplies and then adds."""


class SharedCores:
    """A ``with`` block around a gradient, which makes up for the time lost in it.

    Every byte through the ports of a node costs computing time, which its ranks lose in
    equal parts. Beside steady traffic of r bit/s per rank, a gradient of t seconds
    takes t / (1 - r / `NetworkSpec.cpu_rate`).

    Parameters
    ----------
    world : Schedule
        The virtual time.
    network : SharedInterconnect
        What moves the bytes.
    rank : int
        The one that computes.
    account : Spans
        Where the time is booked, as computing: no measured rank can tell it from that.
    """

    def __init__(
        self, world: Schedule, network: SharedInterconnect, rank: int, account: Spans
    ) -> None:
        self._world, self._network, self._account = world, network, account
        self._node = network.nodes[rank]
        self._per_byte = per_byte(network.spec.cpu_rate) / network.spec.ranks_per_node
        self._since = self._passed = 0.0

    def _lost(self) -> float:
        """Return the seconds that were lost since this was asked last."""
        since, before = self._since, self._passed
        self._since = now = self._world.time
        self._passed = self._network.passed(self._node, now)
        wanted = (self._passed - before) * self._per_byte
        return min(wanted, LOST_AT_MOST * (now - since))

    def __enter__(self) -> None:
        self._lost()

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        least = NEGLIGIBLE * (self._world.time - self._since)
        while kind is None and (lost := self._lost()) > least:
            self._world.sleep(lost)
            self._account.compute += lost


class Copying:
    """A block of `Updating` that counts as `COPY` of a pass over the model.

    At the full price SWIFT, half of whose passes are such, was simulated too slow.
    """

    def __init__(self, updating: Updating) -> None:
        self._updating = updating

    def __enter__(self) -> None:
        self._updating.__enter__()

    def __exit__(self, *_: object) -> None:
        self._updating.passes = COPY
        try:
            self._updating.__exit__()
        finally:
            self._updating.passes = 1.0

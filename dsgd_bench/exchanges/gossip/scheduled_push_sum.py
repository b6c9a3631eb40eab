"""Overlap SGP's exchange, with bounded memory and one pass over it per step.

Messages are added where they arrive, in a `ScheduledInbox`. With tau = 1 and one peer
per step, the half that a worker keeps equals the half that it sends, so the numerator
itself is the message. A step with SGD is then one `FusedUpdate`. It writes the
numerator, so it follows the end of the previous send. A 16-bit message differs from
the half that is kept, so it needs a send buffer, and on a GPU separate passes. On the
host, one pass follows the update of any other optimizer.
"""

from collections.abc import Sequence
from functools import lru_cache, partial
from typing import cast

from dsgd_bench.arrays import Array, finish
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.fused_update import FusedUpdate
from dsgd_bench.exchanges.gossip.overlapped_push_sum import (
    SLOTS_PER_EDGE,
    OverlappedPushSum,
)
from dsgd_bench.exchanges.gossip.push_sum import (
    ExactShares,
    PushSumPhase,
    push_sum_phases,
)
from dsgd_bench.exchanges.gossip.scheduled_inbox import (
    Message,
    ScheduledInbox,
    count_slots,
)
from dsgd_bench.exchanges.pairwise.replicas import Update
from dsgd_bench.exchanges.wire_format import sixteen_bit
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.graphs import Graph

Shares = list[tuple[Array, int]]
"""Outgoing messages, each with its target."""


class ScheduledPushSum(OverlappedPushSum):
    """`OverlappedPushSum` for a caller that calls only `step`, in every step.

    Parameters
    ----------
    fabric, z, graph, tau, weights, state
        See `OverlappedPushSum`; `tau` is at least 1.
    fused : FusedUpdate or None
        The fused form of the update, if the optimizer has one.
    """

    _inbox: ScheduledInbox

    def __init__(  # noqa: PLR0913 (one more than its base class)
        self,
        fabric: Fabric,
        z: Array,
        graph: Graph,
        *,
        tau: int,
        weights: bool,
        state: CheckpointState,
        fused: FusedUpdate | None,
    ) -> None:
        wire = sixteen_bit(fabric)
        self._is_rounded = wire is not None
        self._fuses_rounding = wire is not None and wire.fuses_steps
        self._fused = fused if wire is None or wire.fuses_steps else None
        self._is_one_peer = tau == 1
        super().__init__(fabric, z, graph, tau=tau, weights=weights, state=state)

    def _buffered_phases(self) -> Sequence[PushSumPhase]:
        self._is_one_peer &= all(
            phase.is_even and len(phase.sources) == 1 for phase in self._cycle
        )
        sends_half = all(len(phase.targets) == 1 for phase in self._cycle)
        if not self._is_one_peer or (self._is_rounded and not sends_half):
            self._fused, self._fuses_rounding = None, False
        return () if self._fused and not self._is_rounded else self._cycle

    def _open_inbox(self, graph: Graph, first_steps: Sequence[int]) -> ScheduledInbox:
        like = self._sum.packet[: self._shares.message_length]
        return ScheduledInbox(self._fabric, like, graph, self._period, first_steps)

    def step(self, step: int, g: Array, update: Update) -> None:
        """Run ``update(x, g)`` and `add_then_split`, in one pass if possible."""
        self._step, fused = step, self._fused
        due = [source for source in self._overdue() if not self._inbox.drained(source)]
        # After a resume, a source that had taken fewer steps owes several messages.
        is_regular = all(self._next_stamp[source] == step - 1 for source in due)
        if not (self._is_one_peer and is_regular):
            if fused is not None:
                self._await_sending()
            update(self.x, g)
            self.add_then_split(step)
            return
        if fused is None:
            update(self.x, g)
        self._await_sending()
        message = self._await_message(due[0]) if due else None
        packet = None if message is None else self._read(message)
        is_one_pass = fused is not None or self._fuses_rounding
        shares = self._fuse(fused, g, packet) if is_one_pass else self._mix(packet)
        if message is not None:
            self._release(message)
            self._next_stamp[message.source] = self._stamp_after(message.source)
        self._overlapped.begin(partial(self._transfer, shares, step))

    def _mix(self, packet: Array | None) -> Shares:
        """Add any message, de-bias and split, in separate passes."""
        if packet is not None:
            self._add(packet)
        self._debias()
        return self._split(self._phase(self._step))

    def _fuse(
        self, fused: FusedUpdate | None, g: Array, packet: Array | None
    ) -> Shares:
        """Apply `g` if `fused`, add any message, de-bias and split, in one pass."""
        phase, w = self._phase(self._step), self._sum.packet[-1:]
        if packet is not None:
            w += packet[-1:]
        self._ledger.weight = weight = self._sum.w
        w *= phase.kept
        divisor = weight if self._weights else 1.0
        if isinstance(self._shares, ExactShares):
            sent, arrived = self._sum.packet, None if packet is None else packet[:-1]
            cast(FusedUpdate, fused)((self.x, g, self._z), arrived, divisor, phase.kept)
        elif fused is None:
            sent = self._packets[0]
            with self._ledger.updating:
                self._shares.step_and_halve(None, packet, sent, self._z, divisor)
        else:
            sent = self._packets[0]
            with fused.stepping(self.x, g, more_streams=1) as step:
                self._shares.step_and_halve(step, packet, sent, self._z, divisor)
        return [(sent, target) for target in phase.targets]

    def _await_sending(self) -> None:
        """Wait until the last share is sent, which needs no action of this rank."""
        started = self._fabric.now()
        self._overlapped.join()
        self._ledger.training.waiting += self._fabric.now() - started

    def _await_message(self, source: int) -> Message | None:
        """Wait for the next message of `source`; return None if the source has left."""
        tries = 0
        while True:
            self._polled_at = self._fabric.now()
            if (message := self._inbox.peek(source)) or self._inbox.drained(source):
                return message
            tries = self._pause(tries)

    def _split(self, phase: PushSumPhase) -> Shares:
        if self._fused is None or self._is_rounded:
            return super()._split(phase)
        local = self._sum.packet
        with self._ledger.copying:
            local *= phase.kept
            finish(local)
        return [(local, target) for target in phase.targets]

    def _take(self, source: int | None = None) -> bool:
        self._polled_at = self._fabric.now()
        if (message := self._inbox.peek(source)) is None:
            return False
        self._add(self._read(message))
        self._release(message)
        return True

    def _read(self, message: Message) -> Array:
        packet = self._inbox.read(message)
        self._checksums.record_received(packet)
        return packet

    def _release(self, message: Message) -> None:
        self._inbox.release(message)
        self._record_arrival(message.source, message.stamp)

    def _end_sending(self) -> None:
        if self._is_one_peer:  # an addition could change the message
            self._await_sending()
        else:
            super()._end_sending()


@lru_cache(maxsize=8)
def count_osgp_buffers(graph: Graph, *, is_scheduled: bool) -> tuple[int, int]:
    """Return the most send buffers and the most inbox slots of any rank."""
    sends = slots = 0
    for rank in range(graph.size):
        cycle = push_sum_phases(graph, rank)
        sends = max(sends, *(len(phase.sends) for phase in cycle))
        edges = len({source for phase in cycle for source in phase.sources})
        own = count_slots(graph, rank) if is_scheduled else SLOTS_PER_EDGE * edges
        slots = max(slots, own)
    return sends, slots

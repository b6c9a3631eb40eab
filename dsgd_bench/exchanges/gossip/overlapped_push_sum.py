"""Push-sum overlapped with gradient computation, using one-sided RMA (OSGP).

This is the asynchronous counterpart of `push_sum.MessagePushSum`. A helper thread sends
the shares through an `Inbox`, and the receiver adds them when they arrive.
"""

from collections.abc import Sequence
from functools import partial

from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.communication_thread import CommunicationThread
from dsgd_bench.exchanges.gossip.inbox import Inbox
from dsgd_bench.exchanges.gossip.push_sum import (
    PushSumBase,
    PushSumPhase,
    push_sum_phases,
)
from dsgd_bench.fabric.base import BACK_OFF_SECONDS, Fabric
from dsgd_bench.fabric.columns import CategoryTimers
from dsgd_bench.graphs import Graph

POLL_SECONDS = (*BACK_OFF_SECONDS, 200e-6, 500e-6)
"""Back-off intervals in seconds; a message may take as long as a straggler's step."""

SLOTS_PER_EDGE = 2
"""Maximum unread messages per edge. Two suffice, since a sender's lead is bounded."""


def _poll_seconds(tries: int) -> float:
    return POLL_SECONDS[min(tries, len(POLL_SECONDS) - 1)]


class OverlappedPushSum(PushSumBase):
    """Push-sum overlapped with gradients: messages may take up to `tau` steps.

    Messages use one-sided RMA through an `Inbox`. The shares of step k are split off
    immediately, and a helper thread sends them once the messages of step k - tau have
    arrived. The receiver adds a share on arrival, and blocks on it at the end of step
    k + tau. All messages of a step are thus in flight together. Without the helper
    thread's wait, they would contend with messages of other steps on some links while
    other links were idle, and the workers would never resynchronize. With tau = 0, the
    transfer completes within the step, and messages are added in the order of
    `MessagePushSum`.

    The protocol is deadlock-free:

    1. A worker that waits for a message or for a free slot adds every message that
       arrives, and a computing worker adds them after its gradient. Every ring buffer
       thus eventually has a free slot, and every send that has started completes.
    2. Among the workers that wait for a message, consider the one with the fewest
       steps. Its source has reached the step of that message or will reach it, and
       sends once the messages of earlier steps have arrived, which they do by
       induction. With tau = 0, a worker takes only messages of its current step. A ring
       buffer is then full only if the receiver is in an earlier step than the sender,
       so no worker in the earliest step waits for a free slot.
    3. A worker announces its departure, after which no worker waits for it. It keeps
       adding messages until all its sources have left.

    A step calls either the three methods `send`, `wait_for` and `collect`, or
    `add_then_split` alone, which takes only messages of earlier steps. A ring buffer is
    then full only if its receiver is in an earlier step than its sender, so the
    argument for tau = 0 applies.

    Parameters
    ----------
    fabric, z, weights, state
        See `MessagePushSum`.
    graph : Graph
        Communication graph. Its cycle advances by one phase in each step that sends.
    tau : int
        Steps after which a receiver blocks on a message. Every max(tau, 1)-th step
        sends.

    Attributes
    ----------
    x : array of shape (dim,)
        The numerator, to which the caller applies gradients.
    """

    def __init__(
        self,
        fabric: Fabric,
        z: Array,
        graph: Graph,
        *,
        tau: int,
        weights: bool = True,
        state: CheckpointState | None = None,
    ) -> None:
        state = state or CheckpointState()
        self._cycle = push_sum_phases(graph, fabric.rank)
        super().__init__(fabric, z, [self._buffered_phases()], weights, state)
        self._period, self._deferred = max(tau, 1), tau > 0
        sources = {source for phase in self._cycle for source in phase.sources}
        # On resuming, all messages sent before the checkpoint have been received.
        resume_steps = fabric.gather(state.step)
        self._inbox = self._open_inbox(graph, resume_steps)
        self._newest_stamp = {source: resume_steps[source] - 1 for source in sources}
        self._overlapped = CommunicationThread(fabric)
        self._inbox.connect(self._overlapped if self._deferred else None)
        self._unsent: list[tuple[Array, int]] = []  # split off, not yet sent
        self._polled_at = 0.0
        self._step = 0
        self._next_stamp: dict[int, int] = {}  # by source; only for `add_then_split`

    def _buffered_phases(self) -> Sequence[PushSumPhase]:
        """Return the phases whose shares need send buffers."""
        return self._cycle

    def _open_inbox(self, graph: Graph, first_steps: Sequence[int]) -> Inbox:
        """Create the inbox and any receive buffer; collective."""
        del graph, first_steps  # every edge has its own slots
        sources = sorted({source for phase in self._cycle for source in phase.sources})
        targets = sorted({target for phase in self._cycle for target in phase.targets})
        self._arrival = arrival = self._create_buffer()
        return Inbox(self._fabric, arrival, sources, targets, slots=SLOTS_PER_EDGE)

    def add_then_split(self, step: int) -> None:
        """Add messages of earlier steps, compute z, then send this step's shares.

        Only every tau-th step sends, and first waits for the previous exchange.
        Requires tau >= 1.
        """
        self._step, sends = step, step % self._period == 0
        tries = 0
        while True:
            self._polled_at = self._fabric.now()
            if self._take_earlier():
                tries = 0
            elif sends and (self._awaits_earlier() or self._overlapped.running):
                tries = self._pause(tries)
            else:
                break
        self._debias()
        if sends:
            self._overlapped.join()  # the buffers of the shares are reused
            if messages := self._split(self._phase(step)):
                self._overlapped.begin(partial(self._transfer, messages, step))

    def _overdue(self) -> list[int]:
        """Return the sources whose next message belongs to an earlier step."""
        if not self._next_stamp:
            self._next_stamp = {s: self._stamp_after(s) for s in self._newest_stamp}
        return [s for s, stamp in self._next_stamp.items() if stamp < self._step]

    def _stamp_after(self, source: int) -> int:
        """Return the step in which `source` sends the next message to this rank."""
        step: int = (self._newest_stamp[source] // self._period + 1) * self._period
        while source not in self._phase(step).sources:
            step += self._period
        return step

    def _take_earlier(self) -> bool:
        """Add one message of an earlier step, if one has arrived."""
        for source in self._overdue():
            if self._take(source):
                self._next_stamp[source] = self._stamp_after(source)
                return True
        return False

    def _awaits_earlier(self) -> bool:
        return not all(self._inbox.drained(source) for source in self._overdue())

    def send(self, step: int) -> None:
        """Split off this step's shares, which `collect` starts to send."""
        self._step = step
        self._end_sending()
        self._unsent = self._split(self._phase(step))
        if not self._deferred:
            self._transfer(self._unsent, step, self._ledger.training)

    def wait_for(self, step: int) -> None:
        """Wait until all messages sent to this rank in `step` have been added."""
        for source in self._phase(step).sources:
            tries = 0
            while self._newest_stamp[source] < step:
                if self._take(None if self._deferred else source):
                    tries = 0
                elif self._inbox.left(source):
                    break
                else:
                    tries = self._pause(tries)

    def collect(self, step: int) -> None:
        """Start sending, add all arrived messages, and compute ``z <- x / w``.

        The ledger records the age as `step` minus the step of the oldest message added,
        which is negative for a message of a later step. The staleness is the age,
        clamped at 0.
        """
        self._step = step
        if self._deferred and self._unsent:
            self._overlapped.begin(partial(self._transfer, self._unsent, step))
            self._unsent = []
        while self._deferred and self._take():
            pass
        self._debias()

    def _phase(self, step: int) -> PushSumPhase:
        return self._cycle[step // self._period % len(self._cycle)]

    def _transfer(
        self, messages: Sequence[tuple[Array, int]], step: int, timers: CategoryTimers
    ) -> None:
        for packet, target in messages:
            self._checksums.record_sent(packet)
            tries = 0
            while not self._inbox.push(target, packet, step, account=timers):
                started = self._fabric.now()
                self._inbox.rest_until_acknowledged(_poll_seconds(tries))
                timers.waiting += self._fabric.now() - started
                tries += 1

    def _end_sending(self) -> None:
        """Wait until the previous sends are complete, adding arrivals meanwhile."""
        tries = 0
        while self._overlapped.running:
            tries = 0 if self._take() else self._pause(tries)
        self._overlapped.join()

    def _take(self, source: int | None = None) -> bool:
        """Add the next message, if there is one."""
        self._polled_at = self._fabric.now()
        arrived = self._inbox.take(self._arrival, source)
        if arrived is None:
            return False
        self._checksums.record_received(self._arrival)
        self._add(self._arrival)
        self._record_arrival(*arrived)
        return True

    def _record_arrival(self, source: int, stamp: int) -> None:
        self._newest_stamp[source] = stamp
        self._ledger.averaged(self._step - stamp)
        self._ledger.staleness = max(0.0, self._ledger.age)

    def _pause(self, tries: int) -> int:
        """Back off after an empty poll, and return `tries` + 1.

        Both the poll and the pause count as waiting.
        """
        self._inbox.rest(_poll_seconds(tries))
        self._ledger.training.waiting += self._fabric.now() - self._polled_at
        return tries + 1

    def close(self) -> None:
        """Add all messages in flight and leave the final model in z; collective."""
        self._end_sending()
        self._inbox.leave()
        tries = 0
        while not self._inbox.exhausted:
            if not self._take() and not self._inbox.exhausted:
                tries = self._pause(tries)
        self._debias()
        self._overlapped.close()
        self._inbox.close()
        self._checksums.compare()

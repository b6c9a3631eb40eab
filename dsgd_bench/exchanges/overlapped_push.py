"""Push-sum overlapped with gradients: shares are sent one-sidedly and added when there.

What `push_sum.Push` does in step, by a helper thread over an `Inbox`.
"""

from collections.abc import Callable, Sequence
from functools import partial

import numpy as np

from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.inbox import Inbox
from dsgd_bench.exchanges.overlapped import Overlapped
from dsgd_bench.exchanges.push_sum import Phase, PushSum, phases
from dsgd_bench.exchanges.resumable import State
from dsgd_bench.fabric.base import BACK_OFF_SECONDS, Fabric
from dsgd_bench.fabric.columns import Spans
from dsgd_bench.graphs import Graph

POLL_SECONDS = (*BACK_OFF_SECONDS, 200e-6, 500e-6)
"""Seconds between two polls for a message, which may take a slow rank's step."""

SLOTS = 2
"""Messages of one edge that may be unread; a sender does not run far ahead anyway."""


class OverlappedPush(PushSum):
    """Push-sum overlapped with gradients: messages may take up to `tau` steps.

    One-sided, over an `Inbox`. What is sent in step k is split off at once; a helper
    thread puts it as soon as the messages of step k - tau are in, and the receiver adds
    it when it is there, and waits for it at the end of step k + tau. So all messages of
    a step travel at the same time. Sent at once, they met those of other steps at some
    ranks while the links of others stood idle, and workers never got into step again.
    With tau = 0 the transfer is awaited in the same step, and messages are taken in the
    order of `Push`.

    No worker waits forever. (1) A worker that waits, for a message or for a full ring,
    adds every message that arrives, and one that computes does so afterwards; so every
    ring has room after a while, and every message that was begun arrives. (2) Of the
    workers that wait for a message, one has taken the fewest steps: its message is from
    a step that its source has begun, or will come to, and it leaves once messages of
    earlier steps have arrived, which is true of those in turn.
    With tau = 0 only messages of the own step are taken: then a ring is filled by
    messages that the receiver, in an earlier step than the sender, is still to come to,
    and of the workers in the earliest step none waits for room. (3) A worker that
    leaves announces it, and no worker waits for it any more; it goes on adding messages
    until its sources have left.

    A step calls either `send`, `wait_for` and `collect`, or only `add_then_split`. The
    latter takes only messages of earlier steps. A ring is then full only if its
    receiver is in an earlier step than its sender, so the argument for tau = 0 applies.

    Parameters
    ----------
    fabric, z, weights, state
        As for `Push`.
    graph : Graph
        Along whose edges is sent; its cycle goes one phase further with every sending
        step.
    tau : int
        Gradient steps until a message is waited for. Every max(tau, 1)-th step sends.

    Attributes
    ----------
    x : array of shape (dim,)
        The numerator; a gradient moves it.
    """

    def __init__(
        self,
        fabric: Fabric,
        z: Array,
        graph: Graph,
        *,
        tau: int,
        weights: bool = True,
        state: State | None = None,
    ) -> None:
        state = state or State()
        self._cycle = phases(graph, fabric.rank)
        super().__init__(fabric, z, [self._cycle], weights, state)
        self._every, self._late = max(tau, 1), tau > 0
        sources = {source for phase in self._cycle for source in phase.sources}
        targets = {target for phase in self._cycle for target in phase.targets}
        self._arrival = np.empty_like(self._sum.packet)
        self._inbox = Inbox(
            fabric, self._arrival, sorted(sources), sorted(targets), slots=SLOTS
        )
        taken = fabric.gather(state.step)  # all that was sent before a stop is in
        self._newest = {source: taken[source] - 1 for source in sources}
        self._overlapped = Overlapped(fabric)
        self._formed: list[tuple[Array, int]] = []  # to be sent
        self._looked = 0.0
        self._step = 0
        self._next_stamp: dict[int, int] = {}  # by source; only for `add_then_split`

    def add_then_split(self, step: int) -> None:
        """Add messages of earlier steps, compute z, then send this step's shares.

        Only every tau-th step sends, and first waits for the previous exchange.
        Requires tau >= 1.
        """
        self._step, sends = step, step % self._every == 0
        tries = 0
        while True:
            self._looked = self._fabric.now()
            if self._take_earlier():
                tries = 0
            elif sends and self._awaits_earlier():
                tries = self._pause(tries, self._inbox.rest)
            elif sends and self._overlapped.running:
                tries = self._pause(tries)
            else:
                break
        self._debias()
        if sends:
            self._overlapped.join()  # the buffers of the shares are reused
            if parcels := self._split(self._phase(step)):
                self._overlapped.begin(partial(self._transfer, parcels, step))

    def _overdue(self) -> list[int]:
        """Return the sources whose next message belongs to an earlier step."""
        if not self._next_stamp:
            self._next_stamp = {s: self._stamp_after(s) for s in self._newest}
        return [s for s, stamp in self._next_stamp.items() if stamp < self._step]

    def _stamp_after(self, source: int) -> int:
        """Return the step in which `source` sends the next message to this rank."""
        step: int = (self._newest[source] // self._every + 1) * self._every
        while source not in self._phase(step).sources:
            step += self._every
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
        self._formed = self._split(self._phase(step))
        if not self._late:
            self._transfer(self._formed, step, self._ledger.training)

    def wait_for(self, step: int) -> None:
        """Wait until all messages that were sent to this rank in `step` are in."""
        for source in self._phase(step).sources:
            tries = 0
            while self._newest[source] < step:
                if self._take(None if self._late else source):
                    tries = 0
                elif self._inbox.left(source):
                    break
                else:
                    tries = self._pause(tries, self._inbox.rest)

    def collect(self, step: int) -> None:
        """Start sending, add all that has arrived, and compute ``z <- x / w``.

        As staleness the ledger notes `step` minus the step of the oldest message taken
        in, at least 0; as age the same, below 0 for a message of a later step.
        """
        self._step = step
        if self._late and self._formed:
            self._overlapped.begin(partial(self._transfer, self._formed, step))
            self._formed = []
        while self._late and self._take():
            pass
        self._debias()

    def _phase(self, step: int) -> Phase:
        return self._cycle[step // self._every % len(self._cycle)]

    def _transfer(
        self, parcels: Sequence[tuple[Array, int]], step: int, account: Spans
    ) -> None:
        for packet, target in parcels:
            tries = 0
            while not self._inbox.push(target, packet, step, account=account):
                started = self._fabric.now()
                self._fabric.pause(POLL_SECONDS[min(tries, len(POLL_SECONDS) - 1)])
                account.waiting += self._fabric.now() - started
                tries += 1

    def _end_sending(self) -> None:
        """Wait until the last messages have been put, adding what arrives."""
        tries = 0
        while self._overlapped.running:
            tries = 0 if self._take() else self._pause(tries)
        self._overlapped.join()

    def _take(self, source: int | None = None) -> bool:
        """Add the next message, if there is one."""
        self._looked = self._fabric.now()
        found = self._inbox.take(self._arrival, source)
        if found is None:
            return False
        self._add(self._arrival)
        source, stamp = found
        self._newest[source] = stamp
        self._ledger.averaged(self._step - stamp)
        self._ledger.staleness = max(0.0, self._ledger.age)
        return True

    def _pause(self, tries: int, rest: Callable[[float], None] | None = None) -> int:
        """Back off after a poll in vain; both are waiting. Return the tries.

        With the inbox's `rest` where only a message can end the waiting.
        """
        seconds = POLL_SECONDS[min(tries, len(POLL_SECONDS) - 1)]
        (rest or self._fabric.pause)(seconds)
        self._ledger.training.waiting += self._fabric.now() - self._looked
        return tries + 1

    def close(self) -> None:
        """Add all that is in flight; z holds the final model. Collective."""
        self._end_sending()
        self._inbox.leave()
        tries = 0
        while not self._inbox.exhausted:
            if not self._take() and not self._inbox.exhausted:
                tries = self._pause(tries, self._inbox.rest)
        self._debias()
        self._overlapped.close()
        self._inbox.close()

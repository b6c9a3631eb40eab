"""Latest-value mailboxes that hold the newest model of each neighbor, for SWIFT.

The sender overwrites old slots and never waits. The receiver copies the newest model
and then checks that it was not overwritten during the copy. Messages are lost by
design. That is acceptable for models, but gradients and push-sum weights must use an
`inbox.Inbox`.
"""

from collections.abc import Mapping, Sequence
from functools import partial

from dsgd_bench.arrays import Array, Scratch, finish
from dsgd_bench.arrays.mixing import weighted_sum
from dsgd_bench.arrays.vectors import prefaulted_like
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.communication_thread import CommunicationThread
from dsgd_bench.exchanges.gossip.ring_buffers import EdgeRingBuffers
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.columns import CategoryTimers


class LatestMailbox(EdgeRingBuffers):
    """Non-blocking mailboxes in which each neighbor overwrites its older models.

    A copy of version v is consistent if the latest published version after the copy is
    at most v + slots - 2, because the writer has then not reached that slot again.
    Otherwise the copy is retried with the newest version and counted in
    ``slot_retries``. Messages that are never read are counted in ``overwritten``. Do
    not use this class for gradients or push-sum weights.

    Parameters
    ----------
    fabric : Fabric
        This rank's fabric.
    x : array of shape (dim,)
        This rank's initial model. The targets see it, stamped with this rank's first
        step, until another model is published.
    sources, targets
        See `EdgeRingBuffers`.
    slots : int
        Versions kept per edge. With two, a read must end before the next one arrives.
    state : CheckpointState, optional
        This rank's checkpoint state.

    Raises
    ------
    FabricError
        See `EdgeRingBuffers`.
    """

    def __init__(
        self,
        fabric: Fabric,
        x: Array,
        sources: Sequence[int],
        targets: Sequence[int],
        *,
        slots: int = 3,
        state: CheckpointState | None = None,
    ) -> None:
        super().__init__(fabric, x, sources, targets, slots)
        self._outgoing, self._received = prefaulted_like(x), prefaulted_like(x)
        self._scratch = Scratch(x)
        self._overlapped = CommunicationThread(fabric)
        self.connect(self._overlapped)
        for target in self.targets:
            self._send(target, x, (state or CheckpointState()).step)
        fabric.barrier()  # every rank now has the initial models of all its sources
        self._taken = self._fetch_versions().tolist()

    def publish(
        self,
        rank: int,
        values: Array,
        stamp: int,
        *,
        account: CategoryTimers | None = None,
    ) -> None:
        """Write `values` to the mailbox at `rank`; see `Inbox.push` for parameters."""
        started = self._fabric.now()
        self._send(rank, values, stamp)
        self._record_send(rank, started, account)

    def newest(self, source: int, out: Array) -> int:
        """Copy the newest complete model of `source` to `out`; return its stamp."""
        with self._ledger.copying:
            return self._read_latest(self._source_index[source], out)

    def _read_latest(self, index: int, out: Array) -> int:
        version = int(self._fetch_versions()[index])
        while True:
            stamp = self._read_slot(index, version - 1, out)
            latest = int(self._fetch_versions()[index])
            if latest <= version + self._slots - 2:
                break
            version = latest
            self._ledger.counts["slot_retries"] += 1
        fresh, self._taken[index] = version - self._taken[index], version
        if fresh:
            self._ledger.traffic.received(self._nbytes * fresh, fresh)
            self._ledger.counts["overwritten"] += fresh - 1
        return stamp

    def broadcast(self, x: Array, stamp: int) -> None:
        """Publish a copy of `x` to all targets, overlapped with the next steps.

        If the previous broadcast is still in flight, this one is skipped and counted in
        ``unpublished``. Otherwise models would queue up on a slow network.
        """
        if self._overlapped.running:
            self._ledger.counts["unpublished"] += 1
            return
        self._overlapped.join()
        with self._ledger.copying:
            self._outgoing[:] = x
        if self.targets:
            self._overlapped.begin(partial(self._publish_all, stamp))

    def _publish_all(self, stamp: int, timers: CategoryTimers) -> None:
        for target in self.targets:
            self.publish(target, self._outgoing, stamp, account=timers)

    def mix(self, x: Array, weights: Mapping[int, float], step: int) -> None:
        """Compute ``x <- w_ii x + sum_j w_ij x_j`` with each source's newest x_j.

        The ledger records `step` minus the stamp as the age of each x_j. The staleness
        is the largest age, and at least 0, the age of this rank's own model.
        """
        ledger, kept = self._ledger, weights[self._rank]
        if not self.sources:
            with ledger.copying:
                x *= kept
            return
        for source in self.sources:
            stamp = self.newest(source, self._received)
            with ledger.updating:
                pair = kept, weights[source]
                weighted_sum(pair, (x, self._received), x, self._scratch)
                finish(x)
            kept = 1.0  # x is scaled only once
            ledger.averaged(step - stamp)
        ledger.staleness = max(0.0, ledger.age)

    def close(self) -> None:
        """Wait until the last model has been put, then free the windows; collective."""
        self._overlapped.join()
        self._overlapped.close()
        super().close()

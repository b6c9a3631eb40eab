"""Low-rank all-reduce in buckets, overlapped with the backward pass.

A bucket needs two all-reduces, of which the second depends on the first. A helper
thread therefore runs them, as messages, one bucket after the other. The factors are
small, so latency dominates, and few buckets are best: the first holds half of the
model, and each later one half of the rest.
"""

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager

import numpy as np

from dsgd_bench.arrays import Array, copy, finish
from dsgd_bench.arrays.updates import pairwise_sum
from dsgd_bench.exchanges.collective.bucketed_allreduce import (
    GradientBuckets,
    split_evenly,
)
from dsgd_bench.exchanges.collective.low_rank_allreduce import (
    LayerGroup,
    LowRankFactors,
)
from dsgd_bench.exchanges.communication_thread import CommunicationThread
from dsgd_bench.fabric.base import CollectiveResource, Fabric
from dsgd_bench.fabric.columns import CategoryTimers


@contextmanager
def low_rank_buckets(
    fabric: Fabric, x: Array, factors: LowRankFactors, count: int
) -> Iterator[GradientBuckets]:
    """Provide buckets of `x`, the last about 1 / `count` of it; this is collective."""
    halves = [x.size / 2**k for k in range(1, (count - 1).bit_length() + 1)]
    groups = factors.groups(halves)
    longest = max(max(group.p.size, group.q.size) for group in groups)
    with _HelperAllReduce(fabric, np.zeros(longest, x.dtype), factors.growth) as helper:
        yield _LowRankBuckets(fabric, x, factors, groups, helper)


class _HelperAllReduce(CollectiveResource):
    """A helper thread, and its all-reduce of host vectors no longer than `like`."""

    def __init__(self, fabric: Fabric, like: Array, growth: float) -> None:
        self._growth = growth
        self._fabric, self._messages = fabric, fabric.messages()
        self.thread = CommunicationThread(fabric)
        shape = fabric.size, -(-like.size // fabric.size)
        self._arrived = np.zeros_like(like, shape=shape)

    def average(self, x: Array) -> None:
        """Average each chunk of `x` on its owner, which sends the mean to all."""
        rank, n = self._fabric.rank, self._fabric.size
        chunks = [x[part] for part in split_evenly(0, x.size, n)]
        own = chunks[rank]
        rows = list(self._arrived[:, : own.size])
        self._exchange(chunks, rows)
        rows[rank][:] = own
        pairwise_sum(rows)
        np.multiply(rows[0], 1 / n, out=own)
        self._exchange([own] * n, chunks)

    def _exchange(self, sends: list[Array], receives: list[Array]) -> None:
        rank, n = self._fabric.rank, self._fabric.size
        messages, traffic = self._messages, self._fabric.ledger.traffic
        counted = traffic.scale ** (self._growth - 1)
        with traffic.growing(self._growth):
            for hop in range(1, n):
                source, target = (rank - hop) % n, (rank + hop) % n
                if (out := receives[source]).size:
                    messages.receive(out, source)
                    traffic.received(counted * out.nbytes)
                if (values := sends[target]).size:
                    messages.send(values, target)
                    traffic.sent(counted * values.nbytes)
        messages.wait()

    def close(self) -> None:
        """Free the thread and the channel; collective."""
        self.thread.close()
        self._messages.close()


class _LowRankBuckets(GradientBuckets):
    """`GradientBuckets` whose buckets are groups of layers."""

    def __init__(
        self,
        fabric: Fabric,
        x: Array,
        factors: LowRankFactors,
        groups: list[LayerGroup],
        helper: _HelperAllReduce,
    ) -> None:
        super().__init__(x, (factors.residual, factors.q))
        self._fabric, self._factors, self._groups = fabric, factors, groups
        self._helper, self._mutex = helper, fabric.mutex()
        self._queue: deque[LayerGroup] = deque()
        self._is_working, self._unstarted = False, len(groups)

    def _start_buckets(self, *, is_last: bool) -> None:  # noqa: ARG002
        while self._unstarted:
            group = self._groups[self._unstarted - 1]
            if group.part.start < self.ready_from:
                return
            self._unstarted, self._started_from = self._unstarted - 1, group.part.start
            finish(self._x)  # the helper thread has its own stream
            with self._mutex:
                self._queue.append(group)
                was_working, self._is_working = self._is_working, True
            if not was_working:
                self._helper.thread.begin(self._average_queue)

    def _average_queue(self, timers: CategoryTimers) -> None:
        started = self._fabric.now()
        with np.errstate(all="ignore"):  # divergence shows in the loss
            while group := self._take_bucket():
                group.compute_p(self._x[group.part])
                self._helper.average(group.p)
                group.compute_q()
                self._helper.average(group.q)
                group.reconstruct()
        timers.transfer += self._fabric.now() - started

    def _take_bucket(self) -> LayerGroup | None:
        with self._mutex:
            self._is_working = bool(self._queue)
            return self._queue.popleft() if self._queue else None

    def _wait(self) -> None:
        fabric = self._fabric
        entered = fabric.now()
        self._helper.thread.join()
        fabric.ledger.met(entered, fabric.now())
        with fabric.ledger.updating:
            copy(self._factors.mean, self._x)
        self._unstarted = len(self._groups)

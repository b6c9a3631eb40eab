"""Bucketed reduction within a worker of several ranks, on MPI and in the simulator.

A bucket is averaged on the group's leader while the backward pass computes the next
ones, so only the last bucket delays the step.
"""

import math
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from typing import Protocol

from dsgd_bench.arrays import Array, finish, on_gpu
from dsgd_bench.exchanges.collective.bucketed_allreduce import GradientBuckets
from dsgd_bench.fabric.base import GROUP_BUCKETS
from dsgd_bench.fabric.step_timers import StepTimers
from dsgd_bench.problems.base import ReadyCallback
from dsgd_bench.problems.registry import is_layered
from dsgd_bench.spec.trial import ProblemSpec
from dsgd_bench.trial.worker import TrialWorker

MIN_BUCKET_BYTES = 256 * 1024
"""Size of the smallest bucket, which amortizes the latency of its reduction."""

EVERY_PART = 1
"""The bucket size at which each part of a gradient is a bucket of its own."""


class GroupTransport(Protocol):
    """Averages parts of a gradient on the leader, in the order of the calls."""

    ledger: StepTimers

    def start_average(self, g: Array, part: slice) -> None:
        """Start averaging ``g[part]``."""

    def wait_for_average(self, timeout: float | None = None) -> bool:
        """Wait for the oldest average; return whether it ended within `timeout`."""

    def average(self, g: Array, part: slice) -> None:
        """Average ``g[part]``, when no other average is pending."""


def bucket_length(problem: ProblemSpec, g: Array, scale: float = 1.0) -> int:
    """Return the elements of a full bucket, with `scale` bytes on the wire per byte."""
    if not is_layered(problem):
        return g.size
    smallest = math.ceil(MIN_BUCKET_BYTES / (g.itemsize * scale))
    return min(g.size, max(smallest, g.size // GROUP_BUCKETS))


def part_length(g: Array) -> int:
    """Return the elements of a full bucket if the algorithm takes a gradient in parts.

    On a GPU, each reduction costs a launch and a synchronization.
    """
    return max(EVERY_PART, g.size // GROUP_BUCKETS) if on_gpu(g) else EVERY_PART


class GroupBuckets(GradientBuckets):
    """`GradientBuckets` within a group, whose waits count as the time ``group``.

    Parameters
    ----------
    length : int
        Number of elements at which a bucket is full.
    ready : callable, optional
        Called on the training thread with each bucket, once it holds the mean.
    """

    def __init__(
        self,
        transport: GroupTransport,
        g: Array,
        length: int,
        ready: ReadyCallback | None = None,
    ) -> None:
        super().__init__(g)
        self._transport, self._length, self._ready = transport, length, ready
        self._pending: deque[slice] = deque()

    def _start_buckets(self, *, is_last: bool) -> None:
        bucket = slice(self.ready_from, self._started_from)
        if bucket.start and bucket.stop - bucket.start >= self._length:
            self._started_from = bucket.start
            self._transport.start_average(self._x, bucket)
            self._pending.append(bucket)
            self.pass_on(0.0)
        elif not bucket.start and bucket.stop and (is_last or self._ready):
            # No computation is left to hide the last bucket.
            self._started_from = 0
            finish(self._x)  # the wait for the backward pass is not group time
            self._wait()
            with self._transport.ledger.in_group():
                self._transport.average(self._x, bucket)
            self._notify(bucket)

    def _wait(self) -> None:
        while self._pending:
            with self._transport.ledger.in_group():
                self._transport.wait_for_average()
            self._notify(self._pending.popleft())

    def pass_on(self, timeout: float) -> float:
        """Call `ready` for buckets that end within `timeout`; return its seconds."""
        now, spent = self._transport.ledger.now, 0.0
        end = now() + timeout
        while self._ready and self._pending:
            if not self._transport.wait_for_average(max(0.0, end - now())):
                break
            started = now()
            self._ready(self._pending.popleft())
            spent += now() - started
        return spent

    def _notify(self, bucket: slice) -> None:
        if self._ready is not None:
            self._ready(bucket)


class GroupLeader(TrialWorker, ABC):
    """A `TrialWorker` whose gradients are means over a group of ranks."""

    _buckets: GroupBuckets

    @abstractmethod
    def _begin(
        self, x: Array, ready: ReadyCallback | None
    ) -> tuple[GroupTransport, int]:
        """Broadcast `x`; return the transport and the bucket length of its gradient."""

    @abstractmethod
    def _abandon(self, x: Array, out: Array, report: ReadyCallback | None) -> None:
        """End the reduction of a gradient that was interrupted."""

    def _mean_loss(self, loss: float) -> float:
        """Return the group's loss, given the result of `_compute`."""
        return loss

    def _open_buckets(
        self, x: Array, out: Array, ready: ReadyCallback | None
    ) -> ReadyCallback | None:
        """Begin a gradient; return the callback for its parts, if they are of use."""
        transport, length = self._begin(x, ready)
        self._buckets = GroupBuckets(transport, out, length, ready)
        return self._buckets if ready or length < out.size else None

    def _gradient(self, x: Array, out: Array, ready: ReadyCallback | None) -> float:
        """Compute the group's mean gradient; a part is `ready` once it is averaged."""
        report = self._open_buckets(x, out, ready)
        with self._buckets:
            loss = super()._gradient(x, out, report)
        self.loss = self._mean_loss(loss)
        return self.loss

    def interruptible_gradient(
        self, x: Array, out: Array, interrupted: Callable[[float], bool]
    ) -> bool:
        """Compute the group's mean gradient unless it is interrupted."""
        report = self._open_buckets(x, out, None)
        if not self._attempt_gradient(x, out, interrupted, report):
            self._abandon(x, out, report)
            return False
        self._buckets.flush()
        self.loss = self._mean_loss(self.loss)
        return True

    def _pause_between_parts(self, seconds: float) -> None:
        """Pass averaged parts on to the algorithm during emulated computation."""
        fabric = self.fabric
        end = fabric.now() + seconds
        fabric.ledger.training.compute -= self._buckets.pass_on(seconds)
        fabric.pause(max(0.0, end - fabric.now()))

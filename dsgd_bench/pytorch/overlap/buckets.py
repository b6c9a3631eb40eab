"""Overlap of the gradient's averaging with the user's backward pass.

The overlap is speculative. Buckets start from the copies of `staging`, and in
``step()`` the workers agree on whether all copies are still current. If not, they
discard the average and repeat it. The buckets are the same either way, so the result
never depends on a prediction.

A hook never waits for another rank, which may not be in a backward pass. A pause
retracts an average that has been started.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager

from dsgd_bench import arrays
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.collective.bucketed_allreduce import (
    BucketedAllReduce,
    GradientBuckets,
)
from dsgd_bench.pytorch.driver.coroutine import GradientRequest
from dsgd_bench.pytorch.overlap.bucket_choice import MIN_BUCKET_BYTES, limit_buckets
from dsgd_bench.pytorch.overlap.staging import BackOff, StagedGradient
from dsgd_bench.pytorch.parameters.model import LocalModel


class BackwardOverlap:
    """Passes a worker's staged gradient to its algorithm, in buckets if it has any.

    Parameters
    ----------
    agree : callable or None
        Returns whether any worker has passed True; collective. None if the algorithm
        has no buckets, so that only the average within this worker overlaps.
    in_backward : callable
        Returns the context in which the backward pass calls the library.

    Attributes
    ----------
    has_buckets : bool
        Whether `begin_step` needs the algorithm's next request.
    overlapped_steps, repeated_steps : int
        Steps that used an average begun in the backward pass, or had to repeat it.
    """

    def __init__(
        self,
        model: LocalModel,
        staged: StagedGradient,
        agree: Callable[[bool], bool] | None,
        in_backward: Callable[[], AbstractContextManager[None]],
    ) -> None:
        self._slices, self._staged = model.slices, staged
        self._agree, self._in_backward = agree or bool, in_backward
        self.has_buckets, self._is_active = agree is not None, False
        self._open: tuple[Array, GradientBuckets] | None = None
        self._sent_from = self._count = len(model.parameters)
        pieces = limit_buckets(staged.vector, self._count)
        self._piece_bytes = max(staged.vector.nbytes // pieces, MIN_BUCKET_BYTES)
        self._back_off = BackOff()
        self.overlapped_steps = self.repeated_steps = 0
        staged.on_staged = self._on_staged

    def begin_step(self, request: GradientRequest | None) -> None:
        """Let the next backward passes answer `request`, unless that failed of late."""
        self._is_active = self._back_off.allows_step()
        out = None
        if self._is_active and request and isinstance(request.ready, GradientBuckets):
            out, self._open = request.out, (request.out, request.ready)
            request.ready.save_state()
        elif arrays.on_gpu(self._staged.vector):  # it has no vector of its own
            self._is_active = False
        self._staged.begin_step(is_active=self._is_active, out=out)

    def _on_staged(self) -> None:
        with self._in_backward():
            self._send_staged()

    def _send_staged(self) -> None:
        first, slices = self._staged.first, self._slices
        if self._open is not None and first < self._sent_from:
            (out, buckets), staged = self._open, self._staged.vector
            part = slice(slices[first].start, slices[self._sent_from - 1].stop)
            if out is not staged and isinstance(buckets, BucketedAllReduce):
                buckets.source = staged
            elif out is not staged:
                arrays.copy(staged[part], out[part])
            self._report(buckets, first)

    def _report(self, buckets: GradientBuckets, first: int) -> None:
        """Report one slice per parameter, so that all ranks form the same buckets."""
        buckets.piece_bytes = self._piece_bytes
        for part in reversed(self._slices[first : self._sent_from]):
            buckets(part)
        self._sent_from = first
        if not first:
            buckets.flush()

    def provide_gradient(self, request: GradientRequest) -> None:
        """Answer `request` with the gradients as they are now; collective."""
        if not (self._is_active and self._confirm()):
            self._close()
            self._staged.write(request.out)
            if self.has_buckets and isinstance(request.ready, GradientBuckets):
                self._report(request.ready, 0)
        elif self._open is None:
            arrays.copy(self._staged.vector, request.out)
        self._close()

    def _confirm(self) -> bool:
        """Complete the staged gradient, and return whether all of it is current."""
        is_stale = self._staged.is_stale()
        has_begun = self._staged.first < self._count
        self._staged.stage()
        self._send_staged()
        is_stale = self._agree(is_stale)
        self._back_off.record(has_failed=is_stale)
        self.overlapped_steps += has_begun and not is_stale
        self.repeated_steps += is_stale
        if is_stale and self._open is not None:
            self._open[1].retract()
        return not is_stale

    def cancel(self) -> None:
        """Discard any average in flight, before a pause; collective."""
        self._staged.discard()
        if self._open is not None and self._agree(self._sent_from < self._count):
            self._report(self._open[1], 0)
            self._open[1].retract()
            arrays.finish(self._open[0])  # the pause may free it
        self._close()

    def _close(self) -> None:
        self._open, self._sent_from, self._is_active = None, self._count, False
        self._staged.discard()

    def remove(self) -> None:
        """Remove the hooks."""
        self._staged.remove()

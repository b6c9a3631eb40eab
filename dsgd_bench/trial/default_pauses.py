"""Training with the default checkpoint interval.

Up to its first pause, such a trial runs as one without pauses, and reserves no memory
for them. A trial that could not continue after a pause takes none.
"""

import math
from contextlib import AbstractContextManager, nullcontext

from msgspec import structs

from dsgd_bench import trace
from dsgd_bench.errors import TraceError
from dsgd_bench.io import printing
from dsgd_bench.trace.checkpoint import Arrays
from dsgd_bench.trial.plan import SegmentEnd, SegmentPlan


class DefaultPauses(SegmentPlan):
    """The plan of a trial that writes a checkpoint only if it lasts long enough."""

    _is_paused = _has_write_error = False

    def training(self) -> AbstractContextManager[None]:
        """Record nothing between the segments, where the clock stands still."""
        return nullcontext()

    def advance(self) -> bool:
        """Return whether the training has yet to begin, or has only paused."""
        return not self._has_run or self._is_paused

    def run_segment(self) -> None:
        """Train until the end or the next pause, at which the state is saved."""
        fabric, budget = self.fabric, self._trial.budget
        pause = math.inf if self._has_write_error else self._next_checkpoint_time()
        if pause < (budget.seconds or math.inf):
            budget = structs.replace(budget, seconds=pause)
        with self._recording():
            self._run_until(budget)

        self._is_paused = False
        elapsed = fabric.agree(self.result.final.time, max)
        if elapsed < pause or fabric.agree(self.result.stopped, any):
            return
        if self._is_exhausted(self.count_gradients(self.result.final.steps), elapsed):
            return
        offsets = self.start_offset, fabric.clock_offset()
        end = SegmentEnd.agree(fabric, self.result.final.time, offsets)
        self._free_restored_state()
        state = self._copy_to_host(self._export_state())
        self._try_to_save(state, end)
        self._end_segment(state, end)
        self._is_paused, self.start_offset = True, fabric.clock_offset()

    def _try_to_save(self, state: Arrays, end: SegmentEnd) -> None:
        """Replace the checkpoint; if a rank cannot write it, train on without any."""
        fabric, message = self.fabric, ""
        try:
            self._write_checkpoint(state, end)
        except TraceError as error:
            message = str(error)
        if not (message := fabric.agree(message, max)):
            self._publish_checkpoint()
            return
        self._has_write_error = True
        if fabric.rank == 0:
            trace.checkpoint.remove_incomplete(self.runtime.folder)
            printing.print_stderr(
                f"warning: the trial continues without checkpoints, because {message}"
            )

"""The batches that a script's ``for`` statement receives before its first step.

Until that step, a loader that fills its queue makes the same requests as a loop that
skips batches. Only the code from which the requests come tells them apart.
"""

import dis
import sys
from collections import Counter
from types import FrameType

LOADER_MODULES = ("torch.utils.data.", "tqdm.")
"""Modules whose iterators, once created, request one batch for each that they yield."""


class ForLoops:
    """Counts the requests of the instructions that iterate over a loader."""

    def __init__(self) -> None:
        self._requests: Counter[tuple[FrameType, int]] = Counter()

    def record(self, caller: FrameType | None) -> None:
        """Count a request that the frame `caller` makes."""
        while caller and caller.f_globals.get("__name__", "").startswith(
            LOADER_MODULES
        ):
            caller = caller.f_back
        if caller is not None:
            self._requests[caller, caller.f_lasti] += 1

    def take_count(self) -> int:
        """Return the requests of the loop around this call, or 0; forget all frames."""
        requests, self._requests = self._requests, Counter()
        frame: FrameType | None = sys._getframe()
        while frame is not None:
            for (requester, offset), count in requests.items():
                if requester is frame and count > 1 and _is_in_body(frame, offset):
                    return count
            frame = frame.f_back
        return 0


def _is_in_body(frame: FrameType, offset: int) -> bool:
    """Return whether `frame` is in the body of a ``for`` statement at `offset`."""
    *_, head = (i for i in dis.get_instructions(frame.f_code) if i.offset <= offset)
    return head.opname == "FOR_ITER" and offset < frame.f_lasti < head.argval

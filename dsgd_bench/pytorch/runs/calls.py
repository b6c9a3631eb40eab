"""The collective calls of a block, and the detection of calls that do not match."""

from collections.abc import Sequence
from enum import Enum
from typing import TypeVar

from dsgd_bench.errors import LoopError

Block = TypeVar("Block")


class Call(Enum):
    """A call in which ranks meet; the value completes an error message."""

    FORWARD = "began a training forward pass"
    EVALUATE = "began a forward pass without gradients"
    STEP = "called step()"
    SCALED_STEP = "called step() through a GradScaler"
    AVERAGE = "entered averaged()"
    RETURN = "left averaged()"
    EXCHANGE = "called average_metric() or broadcast_value()"
    SAVE = "called state_dict()"
    GATHER = "called gather_state_dict()"
    LOAD = "called load_state_dict()"
    FINISH = "left the DistributedOptimizer block"


CALLS = tuple(Call)


class OpenBlocks(list[Block]):
    """The open blocks of a worker with several ranks, outermost first.

    All of them meet through the first, so that no rank waits in another block.
    """

    def place(self, block: Block, call: Call) -> int:
        """Return the number that identifies a call and its block on all ranks."""
        return self.index(block) * len(CALLS) + CALLS.index(call)


def check_same_call(places: Sequence[int], leader: int) -> None:
    """Raise `LoopError` if the ranks of the worker that starts at `leader` disagree."""
    for index, other in enumerate(places):
        if other != places[0]:
            first, second = (CALLS[each % len(CALLS)] for each in (places[0], other))
            where = " in another block" * (first is second)
            raise LoopError(
                f"rank {leader} {first.value}, but rank {leader + index} of the "
                f"same worker {second.value}{where}: give the ranks of a worker "
                "equally many batches, and make the same calls on all of them"
            )

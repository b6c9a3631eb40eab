"""What the ranks of one simulated trial share, which are all in one process."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from msgspec import Struct

from dsgd_bench import trace
from dsgd_bench.problems import Problem
from dsgd_bench.trial.gradient_time import GradientTimes
from dsgd_bench.trial.in_flight import InFlight

if TYPE_CHECKING:
    from dsgd_bench.trial.live_evaluation import LiveEvaluation


class Together(Struct, frozen=True):
    """What the ranks of one trial share that are simulated in one process.

    Nothing is measured there, so no warm-up is needed.

    Attributes
    ----------
    problem : Problem
        One for all: ranks take turns, and none pauses while it computes.
    shards : dict of int to Shard
        Their records, by rank, once they are finished; the caller writes them.
    rows : list of Packed
        Rows of their ledgers so far, one entry per rank.
    replayed : sequence of GradientTimes
        What the gradients of each worker take, where a run is replayed.
    in_flight : InFlight, optional
        Computes the gradients of several workers in one call.
    live : LiveEvaluation, optional
        Evaluates models during the trial; without it ranks take snapshots, as on MPI.
    """

    problem: Problem
    shards: dict[int, trace.Shard] = {}
    rows: list[trace.Packed] = []
    replayed: Sequence[GradientTimes] = ()
    in_flight: InFlight | None = None
    live: "LiveEvaluation | None" = None

    def times(self, rank: int) -> GradientTimes | None:
        """Return the gradient times of a rank; None where the trial says them."""
        return self.replayed[rank] if rank < len(self.replayed) else None

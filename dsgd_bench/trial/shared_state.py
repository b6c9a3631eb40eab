"""State shared by the ranks of a simulated trial, which all run in one process."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from msgspec import Struct

from dsgd_bench import trace
from dsgd_bench.problems import Problem
from dsgd_bench.spec.samples import SampleFingerprint
from dsgd_bench.trial.gradient_batching import GradientBatcher
from dsgd_bench.trial.gradient_time import GradientTimes

if TYPE_CHECKING:
    from dsgd_bench.trial.scoring.live_evaluation import LiveEvaluation
    from dsgd_bench.trial.scoring.model_saver import ModelSaver


class SharedState(Struct, frozen=True):
    """State shared by the simulated ranks of one trial.

    Simulated ranks measure no real time, so they skip the warm-up.

    Attributes
    ----------
    problem : Problem
        One instance for all ranks, which is safe because a rank never yields to another
        in the middle of a computation.
    shards : dict of int to Shard
        Trace shards of the finished ranks, by rank; the caller writes them.
    rows : list of (int, PackedRows)
        Step records so far, each with its rank.
    replayed : sequence of GradientTimes
        Gradient times of each worker, if a recorded run is being replayed.
    batcher : GradientBatcher, optional
        Computes the gradients of several workers in one call.
    live : LiveEvaluation, optional
        Evaluates models during the trial; without it ranks evaluate as on MPI.
    saver : ModelSaver, optional
        Receives the models of an evaluation per epoch.
    samples : list of SampleFingerprint or None
        The problem's fingerprint, once the first rank has taken it.
    """

    problem: Problem
    shards: dict[int, trace.Shard] = {}
    rows: list[tuple[int, trace.PackedRows]] = []
    replayed: Sequence[GradientTimes] = ()
    batcher: GradientBatcher | None = None
    live: "LiveEvaluation | None" = None
    saver: "ModelSaver | None" = None
    samples: list[SampleFingerprint | None] = []

    def times(self, rank: int) -> GradientTimes | None:
        """Return a rank's replayed gradient times, or None to use the trial's own."""
        return self.replayed[rank] if rank < len(self.replayed) else None

"""The data path of a rank: its mini-batches, its loader processes, and their time."""

from contextlib import AbstractContextManager, nullcontext
from typing import cast

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.problems import Batches, Problem
from dsgd_bench.problems.base import BatchSequence, Loading
from dsgd_bench.problems.registry import reads_datasets
from dsgd_bench.spec.trial import Trial
from dsgd_bench.trial.ballast import trained_problem


def loader_processes(
    trial: Trial, problem: Problem, fabric: Fabric
) -> AbstractContextManager[None]:
    """Return the context in which this rank's loader processes run, if it has any."""
    if trial.compute.loaders and fabric.kind == "mpi":
        return cast(Loading, problem).loaders(trial.compute.loaders)
    return nullcontext()


def worker_batches(trial: Trial, problem: Problem, rank: int, size: int) -> Batches:
    """Return the mini-batches of one of `size` workers and servers."""
    spec, shards = trial.algorithm, trial.problem.shards
    workers = size - ALGORITHMS[spec.kind].servers(spec.settings, size)
    # A benchmark's samples say nothing about another model, and can be very many.
    reads_samples = trial.problem.kind not in ("message", "synthetic")
    return Batches(
        problem,
        ranks=workers,
        rank=min(rank, workers - 1),  # a server never draws a batch
        batch=trial.problem.batch,
        shards_by=shards.by,
        alpha=shards.alpha,
        seed=trial.seed,
        accumulation=trial.compute.accumulation,
        is_nominal=trial.benchmark is not None and not reads_samples,
        group_size=trial.ranks_per_worker,
    )


class BatchLoader:
    """Loads the batch of each gradient before its computation, and times that.

    Attributes
    ----------
    waited : float
        Seconds that the latest batch took to arrive from a loader process.
    worked : float
        Seconds that this process took to read the latest batch itself.
    """

    def __init__(self, problem: Loading, fabric: Fabric, mpi_rank: int) -> None:
        self._problem, self._fabric, self._rank = problem, fabric, mpi_rank
        self.waited = self.worked = 0.0

    @classmethod
    def of(
        cls, trial: Trial, problem: Problem, fabric: Fabric, mpi_rank: int
    ) -> "BatchLoader | None":
        """Return a rank's loader, or None if loading takes no time of its own.

        Without loader processes, an emulated gradient time includes the reading.
        """
        if fabric.kind != "mpi" or not reads_datasets(trial.problem):
            return None
        loading = cast(Loading, trained_problem(problem))
        is_timed = loading.has_loaders or trial.compute.mode == "measured"
        return cls(loading, fabric, mpi_rank) if is_timed else None

    def prefetch(self, step: int, batch_of: BatchSequence) -> None:
        """Have the loader processes reach the first step before the clock starts."""
        if self._problem.has_loaders:
            self._problem.load_batch(self._rank, step, batch_of)

    def load(self, step: int, batch_of: BatchSequence) -> float:
        """Load the batch of a step; return the seconds, which count as ``loading``."""
        self.waited = self.worked = 0.0
        return self.load_more(step, batch_of)

    def load_more(self, step: int, batch_of: BatchSequence) -> float:
        """Like `load`, for a further micro-batch of the same gradient."""
        fabric, started = self._fabric, self._fabric.now()
        self._problem.load_batch(self._rank, step, batch_of)
        seconds = fabric.now() - started
        fabric.ledger.training.loading += seconds
        fabric.ledger.free_since += seconds  # emulated computation must not hide it
        if self._problem.has_loaders:
            self.waited += seconds
        else:
            self.worked += seconds
        return seconds

    def count_members(self, longest: float, group_before: float) -> None:
        """Move the time that a leader waited for its members' batches to ``loading``.

        Parameters
        ----------
        longest : float
            The longest time that a member took to load its part of the latest batch.
        group_before : float
            The total of the category ``group`` before that gradient.
        """
        timers, later = (
            self._fabric.ledger.training,
            longest - self.waited - self.worked,
        )
        seconds = max(0.0, min(later, timers.group - group_before))
        timers.loading += seconds
        timers.group = max(group_before, timers.group - seconds)

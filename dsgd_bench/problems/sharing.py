"""Evaluation of one model by several ranks, each on a share of the batches.

The batches do not depend on the number of ranks, and their results are combined in
their own order. Sharing therefore changes a result only through the rounding of
running statistics, which are averaged over the ranks.
"""

from collections.abc import Iterable
from typing import Protocol, TypeVar, runtime_checkable

from dsgd_bench.arrays import Array
from dsgd_bench.problems.base import Evaluation, Problem

T = TypeVar("T")

EVERY_BATCH = slice(None)


class EvaluationStoppedError(Exception):
    """Ends an evaluation on all ranks, because the job is about to end."""


class OtherRankFailedError(Exception):
    """Ends a rank's part in an evaluation in which another rank has raised an error."""


class Team(Protocol):
    """The ranks that evaluate a model together.

    Attributes
    ----------
    share : slice
        This rank's part of any list of batches.
    """

    share: slice

    def collect(self, results: Iterable[T]) -> list[T]:
        """Return the results of all batches, given those of `share`; collective.

        Raises
        ------
        EvaluationStoppedError, OtherRankFailedError
            If the evaluation cannot be completed.
        """


class _Alone:
    """The `Team` of a rank that evaluates every batch itself."""

    share = EVERY_BATCH

    def collect(self, results: Iterable[T]) -> list[T]:
        return list(results)


ALONE: Team = _Alone()


@runtime_checkable
class SharedEvaluation(Protocol):
    """A problem whose evaluation can be shared among ranks."""

    def evaluate_shared(
        self, x: Array, sample: int, team: Team, validation_sample: int = 0
    ) -> Evaluation:
        """Evaluate a model on `sample` training samples and the held-out set.

        All ranks of `team` pass the same model, and get the same result. If not 0,
        `validation_sample` limits a held-out set that `Problem.evaluate` would sample.
        """


def evaluate(
    problem: Problem, x: Array, sample: int, team: Team, validation_sample: int = 0
) -> Evaluation:
    """Call `SharedEvaluation.evaluate_shared`, or else let one rank evaluate."""
    if isinstance(problem, SharedEvaluation):
        return problem.evaluate_shared(x, sample, team, validation_sample)
    models = [x][team.share]
    return team.collect(problem.evaluate([model], sample)[0] for model in models)[0]

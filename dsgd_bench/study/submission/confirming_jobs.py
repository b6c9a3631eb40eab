"""The job of a study's largest size, if it goes on to confirm its leads."""

from collections.abc import Sequence
from dataclasses import replace

from dsgd_bench.analysis.confirmation import NEW_SEEDS
from dsgd_bench.batch.groups import Submission, TrialGroup
from dsgd_bench.study.plan import TrialCost
from dsgd_bench.study.workload_costs import list_leaders


def add_confirmation(
    submission: Submission, group: TrialGroup, costs: Sequence[TrialCost]
) -> TrialGroup:
    """Return a group with the time to confirm, if it has the largest size.

    It then lists the finished trials of its size too, because it may repeat them.
    """
    trials = submission.study.trials
    if not submission.confirms or any(
        trial.mpi_ranks > group.ranks for trial in trials
    ):
        return group
    size = group.ranks, group.trials[0].nodes
    return replace(
        group,
        trials=tuple(
            trial for trial in trials if (trial.mpi_ranks, trial.nodes) == size
        ),
        seconds=group.seconds and group.seconds + _estimate_seconds(costs),
        confirms=True,
    )


def _estimate_seconds(costs: Sequence[TrialCost]) -> float:
    """Expect a lead of either side in every condition."""
    leaders = list_leaders(costs)
    return NEW_SEEDS * sum((x.seconds or 0.0) - x.probe_seconds for x in leaders)

"""The job of a study's largest size, if it goes on to confirm its leads."""

from collections.abc import Hashable, Sequence
from dataclasses import replace
from math import inf

from dsgd_bench.analysis.aggregation import trial_info
from dsgd_bench.analysis.confirmation import NEW_SEEDS
from dsgd_bench.batch.groups import Submission, TrialGroup
from dsgd_bench.slowdowns.facts import slowdown_facts
from dsgd_bench.spec.tuning import TOLERANCE
from dsgd_bench.study.plan import TrialCost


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
    """Expect a lead under random delays, and wherever a rival's trial is shortest."""
    conditions: dict[Hashable, list[TrialCost]] = {}
    for cost in costs:
        key = cost.trial.slowdown, cost.trial.compute.parameters
        conditions.setdefault(key, []).append(cost)
    total = 0.0
    for members in conditions.values():
        baseline = rival = inf
        for cost in members:
            trial = trial_info(cost.trial, "")
            if trial.is_all_reduce:
                baseline = min(baseline, cost.seconds or inf)
            elif not (trial.facts and trial.facts.control):
                rival = min(rival, cost.seconds or inf)
        is_random = slowdown_facts(members[0].trial).random
        if baseline + rival < inf and (is_random or (1 + TOLERANCE) * rival < baseline):
            total += NEW_SEEDS * (baseline + rival)
    return total

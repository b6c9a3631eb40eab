"""The problem rule: the version of the way a trial computes gradients and losses.

It is part of the trial id, like an algorithm's `rule`, so that results of different
versions are never mixed. Version 2 seeds PyTorch's random numbers by rank and step,
pools a workload's losses by their own denominators, and computes one gradient per rank
of a simulated group. Version 3 overlaps the reduction within a group with the backward
pass, which changes only times. Version 4 gives each rank of a group the non-IID shard
that it has without groups. A trial has the last version that applies to it.
"""

from msgspec import structs

from dsgd_bench.problems import registry
from dsgd_bench.spec.trial import Trial

KEYS = ("problem_rule", "ranks_per_worker_rule")
"""Names of the rule among a trial's settings in reports; see `settings`."""


def current(trial: Trial) -> int:
    """Return the problem rule by which this version runs a trial."""
    problem = trial.problem
    if trial.ranks_per_worker > 1 and problem.shards.by != "even":
        return 4
    if trial.ranks_per_worker > 1 and registry.is_layered(problem):
        return 3
    is_users = registry.runs_users_torch_code(problem)
    is_sliced = trial.ranks_per_worker > 1 and not registry.is_separable(problem)
    return 2 if is_users or is_sliced else 1


def with_current(trial: Trial) -> Trial:
    """Return a trial with the problem rule of this version."""
    return structs.replace(trial, problem_rule=current(trial))


def settings(trial: Trial) -> dict[str, int]:
    """Return the rule as a setting for reports, unless it is the first.

    A rule that only groups have is named after them, so that grouped and flat trials
    still count as one condition.
    """
    rule = trial.problem_rule
    flat_rule = min(rule, current(structs.replace(trial, ranks_per_worker=1)))
    rules = {KEYS[0]: flat_rule, KEYS[1]: rule if rule > flat_rule else 1}
    return {key: value for key, value in rules.items() if value > 1}

"""Best-against-best comparison of algorithms whose settings a study sweeps by hand.

The best configuration of each algorithm is selected on the same runs that measure it,
which favors algorithms with more configurations. The interval is therefore widened for
all configurations of the rivals.
"""

from collections.abc import Sequence
from typing import NamedTuple

from dsgd_bench.analysis.comparison import ConfigSummary, compare_groups, count_rivals
from dsgd_bench.analysis.labels import RECOVERY_KEY
from dsgd_bench.analysis.stats.paired import PairedComparison
from dsgd_bench.analysis.winners import sort_by_time


class SweepBest(NamedTuple):
    """An algorithm's best of some `candidates`, and its time over all-reduce's best."""

    config: ConfigSummary
    candidates: int
    comparison: PairedComparison | None


def compare_best(configs: Sequence[ConfigSummary]) -> list[SweepBest]:
    """Return the best configuration of each algorithm of one condition, fastest first.

    Configurations are one algorithm if they agree in all its non-numeric settings, such
    as the graph or the codec, and in their group size. The list is empty without a
    target, a sweep of untuned settings, or a second algorithm other than the control.
    """
    families: dict[object, list[ConfigSummary]] = {}
    for config in sort_by_time(configs):
        trial = config.group.first.trial
        if not trial.target or config.is_control:
            continue
        variants = trial.facts.variant_names if trial.facts else {}
        names = sorted(
            item
            for item in trial.settings.items()
            if isinstance(item[1], str) or item[0] in variants
        )
        rule = trial.factors.get("algorithm.rule")
        recovery = trial.factors.get(RECOVERY_KEY)
        family = (trial.algorithm, rule, trial.ranks_per_worker, recovery, *names)
        families.setdefault(family, []).append(config)
    sweeps = list(families.values())
    if len(sweeps) < 2 or not any(map(_is_swept_by_hand, sweeps)):
        return []
    reference = next((sweep[0] for sweep in sweeps if sweep[0].is_reference), None)
    found, rivals = [], count_rivals(configs)
    for sweep in sweeps:
        best, comparison = sweep[0], None
        if reference and best is not reference and best.group.reached:
            comparison = compare_groups(best.group, reference.group, rivals)
        found.append(SweepBest(best, len(sweep), comparison))
    return found


def _is_swept_by_hand(sweep: Sequence[ConfigSummary]) -> bool:
    untuned = [x for x in sweep if not x.group.is_raced and x.group.tuning is None]
    return len({config.name for config in untuned}) > 1

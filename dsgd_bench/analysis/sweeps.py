"""Best-against-best comparison of algorithms whose settings a study sweeps by hand.

The best configuration of each algorithm is selected on the same runs that measure it,
which favors algorithms with more configurations. The significance test is therefore
corrected (Bonferroni) for every pair of configurations that could have been selected.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from dsgd_bench.analysis.aggregation import censored_time_to_target
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.labels import RECOVERY_KEY
from dsgd_bench.analysis.stats.alpha_spending import ALPHA
from dsgd_bench.analysis.stats.medians import Estimate
from dsgd_bench.analysis.winners import sort_by_time


@dataclass(frozen=True)
class SweepBest:
    """The best configuration of one algorithm under one condition.

    Attributes
    ----------
    config : ConfigSummary
        The configuration with the lowest median time to target.
    candidates : int
        Number of configurations from which it was selected.
    relative_to_reference : Estimate or None
        Paired ratio of its time to the best AllReduce-SGD's time; below 1 is faster.
    significant : bool
        Whether that ratio differs significantly from 1.
    """

    config: ConfigSummary
    candidates: int
    relative_to_reference: Estimate | None = None
    significant: bool = False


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
    reference = next((sweep for sweep in sweeps if sweep[0].is_reference), [])
    pairs = len(reference) * (sum(map(len, sweeps)) - len(reference))
    return [_compare(sweep, reference, pairs) for sweep in sweeps]


def _is_swept_by_hand(sweep: Sequence[ConfigSummary]) -> bool:
    return (
        len(
            {
                config.name
                for config in sweep
                if not config.group.is_raced and config.group.tuning is None
            }
        )
        > 1
    )


def _compare(
    sweep: Sequence[ConfigSummary], reference: Sequence[ConfigSummary], pairs: int
) -> SweepBest:
    """Compare the first configurations of two sorted sweeps."""
    best = sweep[0]
    comparison = None
    if reference and sweep is not reference and best.group.reached:
        comparison = best.group.compare_times(
            reference[0].group, censored_time_to_target
        )
    if comparison is None:
        return SweepBest(best, len(sweep))
    significant = comparison.sequential_p * pairs <= ALPHA
    return SweepBest(best, len(sweep), comparison.ratio, significant)

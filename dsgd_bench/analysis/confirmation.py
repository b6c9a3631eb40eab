"""Confirmation of a lead: the first seeds choose a pair, and only new seeds test it.

The pair is the fastest row of a condition and its best all-reduce. The test sees none
of the runs that chose them, so it is one comparison, whatever the number of rows. A
report recognizes a confirmation by its runs alone, and so needs no record of it.
"""

from collections.abc import Sequence
from dataclasses import replace
from math import inf
from typing import NamedTuple

from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.leader import Lead, measure_lead, paired_speedup
from dsgd_bench.analysis.stats.alpha_spending import unanimous_pairs
from dsgd_bench.analysis.ties import is_due_to_shared_cores
from dsgd_bench.analysis.winners import median_seconds, sort_by_time
from dsgd_bench.spec.tuning import TOLERANCE

NEW_SEEDS = unanimous_pairs(1)
"""Number of seeds that a confirmation adds."""


class Pair(NamedTuple):
    """The two rows to compare, and the number of repeats that chose them."""

    leader: ConfigSummary
    baseline: ConfigSummary
    first_repeats: int


def choose_pair(configs: Sequence[ConfigSummary]) -> Pair | None:
    """Return the pair of a condition, by the repeats that all its rows have.

    There is none if no row leads all-reduce by enough for the lead to count.
    """
    repeats = min(len(config.group.rows) for config in configs)
    first = [_select_runs(config, slice(repeats)) for config in configs]
    whole = dict(zip(map(id, first), configs, strict=True))
    ranking = sort_by_time([config for config in first if config.can_win])
    baselines = [config for config in ranking if config.trial.is_all_reduce]
    if not baselines or not 0.0 < median_seconds(ranking[0]) < inf:
        return None
    leader, baseline = ranking[0], baselines[0]
    speedup = paired_speedup(leader, baseline)
    if speedup < 1 + TOLERANCE or is_due_to_shared_cores(leader, baseline, speedup):
        return None
    return Pair(whole[id(leader)], whole[id(baseline)], repeats)


def find_confirmation(configs: Sequence[ConfigSummary]) -> Pair | None:
    """Return the pair of a condition if both its rows have run their new seeds."""
    counts = {len(config.group.rows) for config in configs}
    if counts != {min(counts), min(counts) + NEW_SEEDS}:
        return None
    if (pair := choose_pair(configs)) is None:
        return None
    for config in (pair.leader, pair.baseline):
        is_repeated = len(config.group.rows) > pair.first_repeats
        if not (is_repeated and config.can_win and config.has_result):
            return None
    return pair


def measure_on_new_seeds(pair: Pair) -> Lead:
    """Return the lead over the baseline in the runs that did not choose the pair."""
    new = slice(pair.first_repeats, None)
    leader, baseline = _select_runs(pair.leader, new), _select_runs(pair.baseline, new)
    return replace(measure_lead(leader, baseline, candidates=2), over=pair.baseline)


def _select_runs(config: ConfigSummary, runs: slice) -> ConfigSummary:
    return replace(config, group=RunGroup(config.group.rows[runs]), significance=None)

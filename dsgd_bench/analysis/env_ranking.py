"""Ranking of the environment settings that a machine file sweeps, per algorithm.

Runs are paired by seed. They share their learning rate, so the intervals have no
allowance for the tuning.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import LABEL_PREFIXES, ConfigSummary, compare_groups
from dsgd_bench.analysis.labels import ENV_PREFIX
from dsgd_bench.analysis.stats.paired import PairedComparison
from dsgd_bench.analysis.stats.speedup_interval import NO_ALLOWANCE
from dsgd_bench.analysis.unlike_jobs import find_slower_jobs
from dsgd_bench.analysis.winners import median_seconds, sort_by_time


@dataclass(frozen=True)
class EnvRanking:
    """The settings under which one algorithm ran, with all else equal.

    Attributes
    ----------
    condition : str
        The other conditions that the study varies; empty if none.
    best, others
        The fastest setting, and each other one with its relative time, fastest first.
    keys : list of str
        The variables that differ, as ``env.NAME``.
    """

    condition: str
    best: ConfigSummary
    others: list[tuple[ConfigSummary, PairedComparison | None]]
    keys: list[str]

    def setting(self, config: ConfigSummary) -> str:
        """Return the label of a configuration's setting: "UCX_TLS=tcp"."""
        return labels.format_settings(config.group.first.trial.factors, self.keys)


def rank_settings(configs: Sequence[ConfigSummary]) -> list[EnvRanking]:
    """Return a ranking for each algorithm and condition that has several settings.

    Omitted are the control, algorithms that missed the target under all settings, and
    those that ran on unlike hardware.
    """
    swept: dict[frozenset[object], list[ConfigSummary]] = {}
    for config in configs:
        factors = config.group.first.trial.factors.items()
        others = frozenset(x for x in factors if not x[0].startswith(ENV_PREFIX))
        if len(others) < len(factors):
            swept.setdefault(others, []).append(config)
    trials = [members[0].group.first.trial for members in swept.values()]
    case_keys = [
        key
        for key in labels.varying_fixed_keys(trials)
        if not key.startswith((*LABEL_PREFIXES, ENV_PREFIX))
    ]
    slowdowns_vary = len({trial.slowdown for trial in trials}) > 1
    rankings = []
    for trial, members in zip(trials, swept.values(), strict=True):
        if find_slower_jobs(run for config in members for run in config.group.runs):
            continue
        best, *rivals = sort_by_time(members)
        if rivals and not best.is_control and median_seconds(best) < inf:
            compared = [
                (x, compare_groups(x.group, best.group, len(rivals), NO_ALLOWANCE))
                for x in rivals
            ]
            parts = [labels.format_settings(trial.factors, case_keys)]
            parts += [f"slowdown {trial.slowdown}"] * slowdowns_vary
            keys = labels.varying_keys([m.group.first.trial.factors for m in members])
            condition = ", ".join(filter(None, parts))
            rankings.append(EnvRanking(condition, best, compared, keys))
    return rankings

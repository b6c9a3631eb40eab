"""Sweeps over the size of a job: configurations that differ in their ranks."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Literal

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import LABEL_PREFIXES, ConfigSummary
from dsgd_bench.analysis.metrics.run_record import TrialInfo


@dataclass(frozen=True)
class SizeSweep:
    """The configurations of one condition at several sizes.

    Attributes
    ----------
    condition : str
        The slowdown and the other settings that the study varies; may be empty.
    unit : str
        Sizes count nodes if each number of ranks had its own number of nodes.
    points : tuple of (int, ConfigSummary)
        Each configuration with its size, in ascending order.
    """

    condition: str
    unit: Literal["nodes", "ranks"]
    points: tuple[tuple[int, ConfigSummary], ...]

    @property
    def sizes(self) -> list[int]:
        """The distinct sizes, in ascending order."""
        return sorted({size for size, _ in self.points})


def find_size_sweeps(configs: Sequence[ConfigSummary]) -> list[SizeSweep]:
    """Return the conditions under which some algorithm ran at several sizes.

    A setting that is paired with the ranks, such as the batch under strong scaling or
    a scaled learning rate, belongs to the size and is left out of the labels.
    """
    configs = [config for config in configs if config.group.time_per_epoch]
    trials = [config.group.first.trial for config in configs]
    varying = labels.varying_fixed_keys(trials)
    paired = [key for key in varying if _follows_from_ranks(key, trials)]
    conditions: dict[str, list[ConfigSummary]] = {}
    for config, condition in zip(configs, name_conditions(trials), strict=True):
        conditions.setdefault(condition, []).append(_without_settings(config, paired))
    return [
        _make_sweep(condition, members)
        for condition, members in conditions.items()
        if len({config.algorithm for config in members}) < len(members)
    ]


def name_conditions(
    trials: Sequence[TrialInfo], ignored: tuple[str, ...] = LABEL_PREFIXES
) -> list[str]:
    """Return each trial's slowdown, with the settings that vary at one size."""
    keys = []
    for key in labels.varying_fixed_keys(trials):
        if not (key.startswith(ignored) or _follows_from_ranks(key, trials)):
            keys.append(key)
    is_slowed = any(trial.slowdown != "none" for trial in trials)
    names = []
    for trial in trials:
        parts = [labels.format_settings(trial.factors, keys)]
        if is_slowed:
            parts.append("no slowdown" if trial.slowdown == "none" else trial.slowdown)
        names.append(", ".join(filter(None, parts)))
    return names


def _follows_from_ranks(key: str, trials: Sequence[TrialInfo]) -> bool:
    """Return whether a setting has one value per number of ranks, controls aside."""
    ranked = [trial for trial in trials if not (trial.facts and trial.facts.control)]
    values = {(trial.ranks, trial.factors.get(key)) for trial in ranked or trials}
    return len(values) == len({ranks for ranks, _ in values})


def _without_settings(config: ConfigSummary, keys: Sequence[str]) -> ConfigSummary:
    """Return a configuration whose label does not name the given settings."""
    factors = config.group.first.trial.factors
    omitted = {labels.format_settings(factors, [key]) for key in keys}
    parts = [part for part in config.algorithm.split(", ") if part not in omitted]
    return config if config.is_control else replace(config, algorithm=", ".join(parts))


def _make_sweep(condition: str, configs: Sequence[ConfigSummary]) -> SizeSweep:
    configs = sorted(configs, key=lambda config: config.group.first.trial.ranks)
    ranks = [config.group.first.trial.ranks for config in configs]
    nodes = [config.group.nodes or 1 for config in configs]
    if len(set(ranks)) == len(set(nodes)) == len(set(zip(ranks, nodes, strict=True))):
        return SizeSweep(condition, "nodes", tuple(zip(nodes, configs, strict=True)))
    return SizeSweep(condition, "ranks", tuple(zip(ranks, configs, strict=True)))

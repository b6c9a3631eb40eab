"""Sweeps over the size of a job: configurations that differ in their ranks."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Literal, NamedTuple

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import LABEL_PREFIXES, ConfigSummary
from dsgd_bench.analysis.metrics.run_record import TrialInfo


class SizeUnit(NamedTuple):
    """The unit in which a study's sizes are counted, and its number of ranks."""

    name: Literal["node", "rank"]
    ranks: int


def choose_size_unit(configs: Sequence[ConfigSummary]) -> SizeUnit:
    """Count nodes if there are several, and all sizes have equal ranks per node."""
    placed = [config for config in configs if config.group.nodes]  # 0 after a crash
    if all(config.group.nodes == 1 for config in placed):
        return SizeUnit("rank", 1)
    per_node = max(1, placed[0].trial.ranks // placed[0].group.nodes)
    for config in configs:
        nodes = config.group.nodes or config.trial.ranks // per_node
        if nodes * per_node != config.trial.ranks:
            return SizeUnit("rank", 1)
    return SizeUnit("node", per_node)


@dataclass(frozen=True)
class SizeSweep:
    """The configurations of one condition at several sizes.

    Attributes
    ----------
    condition : str
        The slowdown and the other settings that the study varies; may be empty.
    unit : str
        Nodes or ranks; see `choose_size_unit`.
    points : tuple of (int, ConfigSummary)
        Each configuration with its size, in ascending order.
    """

    condition: str
    unit: Literal["nodes", "ranks"]
    points: tuple[tuple[int, ConfigSummary], ...]

    @property
    def name(self) -> str:
        """The `condition` by its name in the answer."""
        return self.points[0][1].condition_name or self.condition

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
        _make_sweep(condition, members, choose_size_unit(configs))
        for condition, members in conditions.items()
        if len({config.algorithm for config in members}) < len(members)
    ]


def name_conditions(
    trials: Sequence[TrialInfo], ignored: tuple[str, ...] = LABEL_PREFIXES
) -> list[str]:
    """Return each trial's slowdown, with the settings that vary at one size."""
    keys = list_condition_keys(trials, ignored)
    is_slowed = any(trial.slowdown != "none" for trial in trials)
    names = []
    for trial in trials:
        parts = [labels.format_settings(trial.factors, keys)]
        if is_slowed:
            parts.append("no slowdown" if trial.slowdown == "none" else trial.slowdown)
        names.append(", ".join(filter(None, parts)))
    return names


def list_condition_keys(
    trials: Sequence[TrialInfo], ignored: tuple[str, ...] = LABEL_PREFIXES
) -> list[str]:
    """Return the settings, besides the slowdown, that tell conditions apart."""
    return [
        key
        for key in labels.varying_fixed_keys(trials)
        if not (key.startswith(ignored) or _follows_from_ranks(key, trials))
    ]


def _follows_from_ranks(key: str, trials: Sequence[TrialInfo]) -> bool:
    """Return whether a setting has one value per number of ranks, controls aside."""
    if key.startswith(("measure.target", "problem.kind", labels.PARAMETERS_KEY)):
        return False  # such times are no speedup over each other
    ranked = [trial for trial in trials if not (trial.facts and trial.facts.control)]
    fixed = [trial for trial in ranked or trials if key not in trial.searched_keys]
    values = {(trial.ranks, trial.factors.get(key)) for trial in fixed}
    return len(values) == len({ranks for ranks, _ in values})


def _without_settings(config: ConfigSummary, keys: Sequence[str]) -> ConfigSummary:
    """Return a configuration whose label does not name the given settings."""
    factors = config.group.first.trial.factors
    omitted = {labels.format_settings(factors, [key]) for key in keys}
    parts = [part for part in config.algorithm.split(", ") if part not in omitted]
    return config if config.is_control else replace(config, algorithm=", ".join(parts))


def _make_sweep(
    condition: str, configs: Sequence[ConfigSummary], unit: SizeUnit
) -> SizeSweep:
    configs = sorted(configs, key=lambda config: config.trial.ranks)
    points = tuple((config.trial.ranks // unit.ranks, config) for config in configs)
    return SizeSweep(condition, "nodes" if unit.name == "node" else "ranks", points)

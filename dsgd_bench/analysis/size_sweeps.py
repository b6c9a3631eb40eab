"""Sweeps over the size of a job: configurations that differ in their ranks."""

from collections.abc import Sequence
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


def global_batch(trial: TrialInfo) -> int:
    """Return the samples of one step of all workers."""
    ranks = trial.workers * trial.ranks_per_worker
    return int(trial.factors["problem.batch"]) * trial.accumulation * ranks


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

"""Warnings about unfair tuning: range limits, unequal effort and shared seeds."""

from collections.abc import Iterator, Sequence
from math import inf, sqrt

from dsgd_bench.analysis.comparison import ConfigSummary, split_by_condition
from dsgd_bench.analysis.size_sweeps import global_batch, name_conditions
from dsgd_bench.analysis.sweeps import compare_best
from dsgd_bench.io.phrases import join_first
from dsgd_bench.report.conditions import name_config

MAX_LISTED = 6
"""Number of configurations that a warning lists before it counts the rest."""


def check_partly_tuned(configs: Sequence[ConfigSummary]) -> Iterator[str]:
    """Warn if tuned and untuned algorithms are ranked together."""
    untuned = [
        name_config(config)
        for ranking in _rankings(configs)
        if any(config.group.tuning for config in ranking)
        for config in ranking
        if not config.group.is_tuned
    ]
    if untuned:
        yield (
            "Untuned algorithms are ranked against tuned ones, and may look slower than"
            f" they are: {_list(untuned)}. Their search failed, they were added or"
            " edited after it, it ran on a very different network or size, or their"
            " update rule has changed since. Run dsgd-bench"
            " tune on the whole study."
        )


def check_unequal_effort(configs: Sequence[ConfigSummary]) -> Iterator[str]:
    """Warn if the searches behind one ranking had different numbers of trials."""
    for ranking in _rankings(configs):
        if "protocol" in ranking[0].trial.factors:
            continue  # its searches have one rule, which extends a grid at its edge
        tuned = [(c.group.tuning.trials, c) for c in ranking if c.group.tuning]
        tuned.sort(key=lambda pair: pair[0])
        if tuned and tuned[0][0] != tuned[-1][0]:
            extremes = (f"{n} for {name_config(c)}" for n, c in (tuned[0], tuned[-1]))
            yield (
                f"The searches had unequal numbers of trials ({'; '.join(extremes)}),"
                " which favors the algorithms with more. Tune all algorithms together,"
                " with one value of tune.trials."
            )


def check_range_edges(configs: Sequence[ConfigSummary]) -> Iterator[str]:
    """Warn about chosen values at the edge of their search range."""
    at_edge = [
        f"{' and '.join(record.at_edge)} of {name_config(config)}"
        for config in configs
        if (record := config.group.tuning) and record.at_edge and not config.is_control
    ]
    if at_edge:
        yield (
            "The best value is at the edge of the searched range, so a better one may"
            f" lie beyond it: {_list(at_edge)}. Give a wider range in tune.ranges, and"
            " tune again."
        )


def check_shared_seeds(configs: Sequence[ConfigSummary]) -> Iterator[str]:
    """Warn that the best configuration of a sweep is selected on the reported runs."""
    if any(map(compare_best, _rankings(configs))):
        yield (
            "The best settings of this sweep are selected on the same seeds that"
            " measure them, so their times are optimistic, most of all for algorithms"
            " with many configurations. dsgd-bench tune selects on separate seeds."
        )


def check_unscaled_rate(configs: Sequence[ConfigSummary]) -> Iterator[str]:
    """Warn if more ranks save few steps, because the learning rate does not grow."""
    configs = sorted(configs, key=lambda config: config.trial.ranks)
    conditions = name_conditions([config.trial for config in configs])
    rows: dict[tuple[str, str], list[ConfigSummary]] = {}
    for config, condition in zip(configs, conditions, strict=True):
        is_tuned = config.group.is_tuned or config.has_pilot_rate
        if config.can_win and config.group.time_per_epoch and not is_tuned:
            rows.setdefault((condition, config.algorithm), []).append(config)
    for row in rows.values():
        if _is_flat(row[0], row[-1]):
            small, large = row[0].trial, row[-1].trial
            yield (
                f"Going from {small.ranks} to {large.ranks} ranks gains little,"
                " because the learning rate does not grow with the global batch."
                f" Set optimizer.reference_batch = {global_batch(small)} to scale"
                " it, or search it with --tune."
            )
            return


def _is_flat(small: ConfigSummary, large: ConfigSummary) -> bool:
    """Return whether k times the batch saves under sqrt(k) in steps, at one rate."""
    trials = small.group.first.trial, large.group.first.trial
    is_scaled = any(trial.factors.get("optimizer.reference_batch") for trial in trials)
    if is_scaled or len({trial.factors.get("optimizer.lr") for trial in trials}) > 1:
        return False
    before, after = (
        config.group.median_to_target(lambda run: run.target.steps) or inf
        for config in (small, large)
    )
    if before == inf or large.group.statuses["diverged"]:
        return False
    growth = global_batch(trials[1]) / global_batch(trials[0])
    return growth >= 2 and before / after < sqrt(growth)


def _rankings(configs: Sequence[ConfigSummary]) -> list[list[ConfigSummary]]:
    """Return the configurations of each condition, without the control."""
    contenders = [config for config in configs if not config.is_control]
    return list(split_by_condition(contenders).values())


def _list(names: Sequence[str]) -> str:
    return join_first(names, MAX_LISTED, "; ")

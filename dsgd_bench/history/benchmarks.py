"""Comparison of a benchmark's results between machines of different shapes."""

from collections.abc import Sequence
from dataclasses import replace

from dsgd_bench.analysis.labels import ENV_PREFIX
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.errors import ConfigError
from dsgd_bench.history.run_set import RunSet


def align(before: RunSet, after: RunSet) -> tuple[RunSet, RunSet]:
    """Return two sets of runs in which a benchmark's trials match by their nodes.

    Raises
    ------
    ConfigError
        If both have a benchmark's results, but none of the same definition or number
        of nodes.
    """
    earlier, later = (
        set(filter(None, map(_definition, runs.rows))) for runs in (before, after)
    )
    if earlier and later and earlier.isdisjoint(later):
        raise ConfigError(
            f"{before.name} ({' and '.join(sorted(earlier))}) and {after.name} "
            f"({' and '.join(sorted(later))}) are not comparable: run the same version "
            "and size of the benchmark on both machines"
        )
    _check_common_nodes(before, after)
    by_nodes = _has_one_shape(before.rows) and _has_one_shape(after.rows)
    first, second = (
        replace(runs, rows=tuple(_rekeyed(row, by_nodes=by_nodes) for row in runs.rows))
        for runs in (before, after)
    )
    return first, second


def _check_common_nodes(before: RunSet, after: RunSet) -> None:
    earlier, later = (
        sorted({run.trial.nodes for run in runs.rows if _definition(run)})
        for runs in (before, after)
    )
    if earlier and later and set(earlier).isdisjoint(later):
        raise ConfigError(
            f"{before.name} (nodes: {', '.join(map(str, earlier))}) and {after.name} "
            f"(nodes: {', '.join(map(str, later))}) have no node count in common: run "
            "the benchmark on the same number of nodes"
        )


def _definition(run: RunMetrics) -> str:
    """Return what comparable results share; empty if a run is not a benchmark's."""
    settings = run.trial.factors
    if "benchmark.version" not in settings:
        return ""
    return ", ".join(
        [
            f"version {settings['benchmark.version']}",
            f"size {settings['benchmark.size']}",
            f"{settings['benchmark.gradients']} gradients",
            *settings["benchmark.modified"],
        ]
    )


def _shape(run: RunMetrics) -> tuple[object, ...]:
    settings = run.trial.factors
    return run.trial.ranks, settings["compute.device"], settings.get("network.name")


def _has_one_shape(runs: Sequence[RunMetrics]) -> bool:
    """Return whether the nodes determine the ranks and the device of each run."""
    sizes = {(_definition(r), r.trial.nodes, _shape(r)) for r in runs if _definition(r)}
    return len(sizes) == len({size[:2] for size in sizes})


def _rekeyed(run: RunMetrics, *, by_nodes: bool) -> RunMetrics:
    if not (definition := _definition(run)):
        return run
    trial, settings = run.trial, run.trial.factors
    env = sorted(item for item in settings.items() if item[0].startswith(ENV_PREFIX))
    size = (trial.nodes,) if by_nodes else (trial.nodes, *_shape(run))
    key = repr((definition, trial.label, trial.slowdown, size, env))
    factors = {name: value for name, value in settings.items() if name != "links"}
    return replace(run, trial=replace(trial, config_id=key, factors=factors))
